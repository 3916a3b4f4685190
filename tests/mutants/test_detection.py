"""Only the expected failure counts as the detection of a mutant."""

from __future__ import annotations

import re
from dataclasses import replace

import psycopg
import pytest
from click.testing import CliRunner

from clickhouse_sim.simulation.ingest.dedupe_properties import CAPACITY, COUNTED
from tests.mutants import search
from tests.mutants.detection import DETECTED, ERROR, SURVIVED, TIMEOUT, Result, detect, is_test_verdict
from tests.mutants.ingest import INGEST_MUTANTS
from tests.mutants.mutant import Edit, Mutant, ProtocolMutant

SEEDS = range(1, 4)


def counting(new: str, old: str = "self._dropped += 1") -> ProtocolMutant:
    """Return a mutant of a line that every run of the gateway executes."""
    return ProtocolMutant(
        "test", "", (Edit("clickhouse_sim/ingest/gateway/gateway.py", old, new),), COUNTED, "dedupe"
    )


@pytest.mark.parametrize(
    ("mutant", "reason"),
    [
        (counting("self._dropped += undefined"), "F821"),
        (counting("self._dropped +="), "(?i)syntax"),
        (counting("pass", old="no such text"), "exactly once"),
        (counting("pass", old="self"), "exactly once"),
    ],
)
def test_an_invalid_patch_is_an_error(mutant: Mutant, reason: str) -> None:
    result = detect(mutant, SEEDS)
    assert result.status == ERROR
    assert re.search(reason, result.detail)


def test_a_timeout_is_not_a_detection() -> None:
    assert detect(counting("while True: pass"), SEEDS, seconds=0.1).status == TIMEOUT


@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    ("mutant", "status"),
    [
        pytest.param(counting("pass"), DETECTED, id="expected invariant"),
        pytest.param(replace(counting("pass"), invariant=CAPACITY), SURVIVED, id="other invariant"),
        pytest.param(replace(counting("pass"), evidence="something else"), SURVIVED, id="other evidence"),
        pytest.param(counting("self.missing += 1"), ERROR, id="programming error"),
        pytest.param(INGEST_MUTANTS[0], DETECTED, id="failing test"),
        pytest.param(replace(INGEST_MUTANTS[0], keywords="no_such_test"), ERROR, id="no test"),
    ],
)
def test_the_result_of_a_run(mutant: Mutant, status: str) -> None:
    result = detect(mutant, SEEDS)
    assert result.status == status, result.detail


@pytest.mark.parametrize(
    ("problem", "counts"),
    [
        (AssertionError(), True),
        (pytest.fail.Exception("DID NOT RAISE"), True),
        (pytest.fail.Exception("Timeout >120.0s"), False),
        (psycopg.errors.UniqueViolation(), True),
        (psycopg.errors.UndefinedColumn(), False),
        (TimeoutError(), False),
        (ExceptionGroup("", [AssertionError(), NameError()]), False),
    ],
)
def test_which_test_failures_count(problem: BaseException, counts: bool) -> None:
    assert is_test_verdict(problem) == counts


@pytest.mark.parametrize(("status", "exit_code"), [(DETECTED, 0), (SURVIVED, 1), (ERROR, 1), (TIMEOUT, 1)])
def test_the_exit_code(status: str, exit_code: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(search, "detect", lambda *_: Result(status, ""))
    result = CliRunner().invoke(search.main, ["no_ids"])
    assert (result.exit_code, result.output.splitlines()[-1]) == (exit_code, f"1 {status}")


def test_an_unknown_name_is_a_usage_error() -> None:
    assert CliRunner().invoke(search.main, ["no_such_mutant"]).exit_code == 2
