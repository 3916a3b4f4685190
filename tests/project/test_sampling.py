"""CI and the scheduled job together run every case of a sampled test."""

CASES = """
import pytest

@pytest.mark.sample(3)
@pytest.mark.parametrize("number", range(10))
def test_sampled(number): pass

@pytest.mark.parametrize("number", range(5))
def test_whole(number): pass
"""


def test_the_cases_outside_the_sample_are_exhaustive(pytester):
    pytester.makepyfile(CASES)
    for selection, passed in (("not exhaustive", 8), ("exhaustive", 7)):
        options = ("-p", "tests.support.sampling", "--disable-plugin-autoload", "-m", selection)
        pytester.inline_run(*options).assertoutcome(passed=passed)
