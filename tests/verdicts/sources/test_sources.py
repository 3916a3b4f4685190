"""The loaders with a source are seeded, and their rules agree with what single faults do to them."""

import os
import re
import sys
from itertools import islice

import pytest
from click.testing import CliRunner

from tests.verdicts import command
from tests.verdicts.reference import Truth
from tests.verdicts.sources import deployment
from tests.verdicts.sources.api_case import ApiCase
from tests.verdicts.sources.generator import COUNT, DATABASE_COUNT, case_named, generate

GENERATED = list(islice(generate(seed=0), COUNT))
CASES = [case for case, _ in GENERATED]
DATABASE_CASES, API_CASES = CASES[:DATABASE_COUNT], CASES[DATABASE_COUNT:]


def test_the_generator_repeats_its_loaders_and_half_are_safe():
    assert list(islice(generate(seed=0), COUNT)) == GENERATED
    assert list(islice(generate(seed=1), COUNT)) != GENERATED
    assert len({case.name for case in CASES}) == 80
    assert [judgement.truth for _, judgement in GENERATED] == [Truth.SAFE, Truth.UNSAFE] * 40
    assert all(case_named(case.name) == case for case in CASES)


def test_an_unsafe_loader_differs_from_a_safe_one_in_one_part():
    for safe, unsafe in zip(CASES[::2], CASES[1::2], strict=True):
        assert len(safe.parts.items() - unsafe.parts.items()) == 1


@pytest.mark.parametrize("cases", [DATABASE_CASES, API_CASES], ids=["database", "api"])
def test_every_value_of_every_part_is_used(cases):
    for part, values in cases[0].known_parts.items():
        assert {case.parts[part] for case in cases} == set(values)


@pytest.mark.parametrize("name", ["flow=direct", "flow=outbox,retry=yes", "flow=inbox,status=end"])
def test_a_bad_name_is_a_usage_error(name):
    assert CliRunner().invoke(command.main, ["--sources", name]).exit_code == 2


@pytest.mark.usefixtures("redis_url")  # skips the test without Redis
def test_each_loader_of_a_range_gets_a_line(monkeypatch):
    report = '{"verdict": "lost", "runs": [{"cause": {"kind": "some-cause", "explanation": ""}}]}'
    code = f"import os; os.environ['REDIS_URL']; print({report!r}); raise SystemExit(1)"
    monkeypatch.setattr(deployment, "verify_command", lambda *_: [sys.executable, "-Sc", code])
    printed = CliRunner().invoke(command.main, ["--sources", "--skip", "2", "--loaders", "2"])
    assert printed.exit_code == 1
    lines = re.findall(r"^(.*): (\S+) \(1 runs, \d+ s; (.*)\)$", printed.output, re.MULTILINE)
    assert sorted(lines) == [
        ("false alarm", CASES[2].name, "truth safe, verdict lost, cause some-cause"),
        ("true alarm", CASES[3].name, "truth unsafe, verdict lost, cause some-cause"),
    ]


@pytest.mark.slow
@pytest.mark.sample(10)
@pytest.mark.parametrize("case", DATABASE_CASES, ids=lambda case: case.name)
def test_a_single_fault_leaves_wrong_rows_only_in_an_unsafe_loader(case, request):
    from tests.verdicts.sources.reference import first_wrong_run  # its clients would slow down every collection

    if case.uses_redis:
        address = {"REDIS_URL": request.getfixturevalue("redis_url")}
    else:
        address = {"PG_DSN": request.getfixturevalue("postgres_dsn")}
    wrong_run = first_wrong_run(case, {**os.environ, **address})
    assert bool(wrong_run) == bool(case.mistakes), wrong_run


@pytest.mark.slow
@pytest.mark.parametrize("case", API_CASES, ids=lambda case: case.name)
def test_a_single_fault_of_an_api_leaves_wrong_rows_only_in_an_unsafe_loader(case):
    from tests.verdicts.sources.api_reference import harmful_faults

    assert bool(harmful_faults(case)) == bool(case.mistakes)


@pytest.mark.slow
@pytest.mark.parametrize("client", ApiCase.known_parts["client"])
@pytest.mark.parametrize(
    ("mistake", "faults"),
    [
        ("status=end", {"500", "503", "429", "500 outage", "503 outage", "429 outage"}),
        ("status=retry,throttled=end", {"429", "429 outage"}),
        ("status=skip,throttled=retry", {"500", "503", "500 outage", "503 outage"}),
        ("status=retry,throttled=raise,retries=few-then-end", {"500 outage", "503 outage"}),
        ("throttled=retry,retries=few-then-skip", {"429 outage"}),
        ("connection=retry,refused=end", {"outage"}),
    ],
)
def test_a_wrong_reaction_needs_its_own_faults(client, mistake, faults):
    from tests.verdicts.sources.api_reference import harmful_faults

    assert harmful_faults(ApiCase.named(f"client={client},{mistake}")) == faults
