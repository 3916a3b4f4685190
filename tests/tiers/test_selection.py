"""CI and the scheduled job together run every test."""

import pytest

from tests.tiers.selection import CI_LIST, outdated_entries

PLUGIN = ("-p", "tests.tiers.selection", "--disable-plugin-autoload")
CASES = """
import pytest

@pytest.mark.sample(3)
@pytest.mark.parametrize("number", range(10))
def test_sampled(number): pass

@pytest.mark.slow
@pytest.mark.parametrize("number", range(5))
def test_whole(number): pass
"""


def test_the_cases_outside_the_sample_are_exhaustive(pytester):
    pytester.makepyfile(CASES)
    for selection, passed in (("not exhaustive", 8), ("exhaustive", 7)):
        pytester.inline_run(*PLUGIN, "-m", selection).assertoutcome(passed=passed)


@pytest.mark.parametrize(
    ("entry", "passed"),
    [("", 5), ("::test_whole", 5), ("::test_whole[2]", 1), ("::test_renamed", 0), ("::test_sampled", 0)],
)
def test_the_list_names_files_functions_and_cases(pytester, entry, passed):
    pytester.makepyfile(test_cases=CASES)
    (pytester.path / CI_LIST).parent.mkdir(parents=True)
    (pytester.path / CI_LIST).write_text(f"# A comment\n\ntest_cases.py{entry}\n")
    run = pytester.inline_run(*PLUGIN, "-m", "slow and ci")
    run.assertoutcome(passed=passed)
    outdated = outdated_entries(run.getcall("pytest_sessionstart").session.config)
    assert outdated == ([] if passed else [f"test_cases.py{entry}"])


def test_every_line_of_the_list_selects_a_slow_test(pytestconfig):
    """Otherwise a renamed test would leave CI unnoticed."""
    outdated = outdated_entries(pytestconfig)
    if outdated is None:
        pytest.skip(f"{CI_LIST} is checked only in a run without paths")
    assert outdated == [], f"Correct these lines of {CI_LIST}"
