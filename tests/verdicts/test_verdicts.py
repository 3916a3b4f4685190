"""A sample of the generated loaders gets true verdicts, and the measurement notices false ones."""

import json
from dataclasses import asdict, replace
from itertools import islice

import pytest
from click.testing import CliRunner

from clickhouse_sim.verify import experiment, verification
from clickhouse_sim.verify.judging.judgement import PASSED, Judgement
from clickhouse_sim.verify.report import Cause, Verdict
from tests.verdicts import command, measurement
from tests.verdicts.generator import PARTS, Loader, loaders
from tests.verdicts.measurement import Outcome, Result, measure

LOADERS = list(islice(loaders(seed=0), 200))
SAMPLE = list(islice(loaders(seed=2), 3))


def test_the_loaders_differ_and_use_every_part():
    assert len({each.name for each in LOADERS}) == 200
    assert sum(each.is_safe for each in LOADERS) == 50
    assert not any(each.is_safe and each.is_unsafe for each in LOADERS)
    assert all(Loader.named(each.name) == each for each in LOADERS)
    for part, values in PARTS.items():
        assert {getattr(each, part) for each in LOADERS} == set(values)


@pytest.mark.exhaustive
@pytest.mark.parametrize("loader", SAMPLE, ids=lambda each: each.name)
def test_a_sample_has_true_verdicts(loader):
    result = measure(loader, schedules=3)
    assert result.outcome == (Outcome.TRUE_PASS if loader.is_safe else Outcome.TRUE_ALARM), result


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "judgement", "outcome"),
    [
        ("token=attempt", PASSED, Outcome.FALSE_PASS),
        ("token=file", Judgement(Verdict.LOST, Cause("made-up", "", "")), Outcome.FALSE_ALARM),
    ],
)
def test_a_wrong_judgement_is_counted(monkeypatch, name, judgement, outcome):
    runs = verification.runs
    monkeypatch.setattr(experiment, "judge_fault", lambda *_: judgement)
    monkeypatch.setattr(verification, "runs", lambda given, sql: runs(replace(given, faults=("lost-response",)), sql))
    assert measure(Loader.named(name), schedules=0).outcome == outcome


@pytest.mark.slow
def test_wrong_rows_that_do_not_recur_are_a_race(monkeypatch):
    until_failure = measurement._until_failure

    def without_the_repetition(options, schema):
        return None if options.schedule else until_failure(replace(options, faults=("lost-response",)), schema)

    monkeypatch.setattr(measurement, "_until_failure", without_the_repetition)
    assert measure(Loader.named("token=attempt"), schedules=0).outcome == Outcome.RACE


@pytest.mark.parametrize(("outcome", "exit_code"), [("true pass", 0), ("false pass", 1), ("false alarm", 1)])
def test_the_command_resumes_from_its_results(tmp_path, outcome, exit_code):
    results = tmp_path / "results.jsonl"
    results.write_text(json.dumps(asdict(Result("flow=direct", True, outcome, runs=1))) + "\n")
    printed = CliRunner().invoke(command.main, ["flow=direct", "--results", str(results)])
    assert printed.exit_code == exit_code
    assert f"    1 {outcome}\n" in printed.output


def test_an_unknown_part_is_a_usage_error():
    assert CliRunner().invoke(command.main, ["flow=none"]).exit_code == 2
