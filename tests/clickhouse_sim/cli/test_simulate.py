"""`chsim simulate`: exit codes, the folder of a run, replay and shrink."""

from __future__ import annotations

import json
import re
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from clickhouse_sim.cli.commands.simulate import PLAN_NAMES
from clickhouse_sim.cli.main import main
from clickhouse_sim.simulation.harness.recording import Recording
from clickhouse_sim.simulation.model.errors import DidNotConverge
from clickhouse_sim.simulation.properties import at_rest
from clickhouse_sim.simulation.properties.broken import PropertyBroken
from clickhouse_sim.simulation.reports.verdict import judge
from clickhouse_sim.simulation.runners.registry import ALL_PLANS
from clickhouse_sim.simulation.world.events import Kind
from clickhouse_sim.simulation.world.loop import SimulationError


def chsim(*arguments: str) -> Result:
    result = CliRunner().invoke(main, ["simulate", *arguments])
    assert result.exception is None or isinstance(result.exception, SystemExit), result.exception
    return result


@pytest.fixture(scope="module")
def run(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The folder of a run of seed 3."""
    runs = tmp_path_factory.mktemp("runs")
    result = chsim("--seed", "3", "--runs", str(runs))
    assert result.exit_code == 0, result.output
    return (runs / "latest").resolve()


@pytest.mark.slow
def test_the_folder_of_a_run_has_everything(run: Path) -> None:
    assert sorted(path.name for path in run.iterdir()) == [
        "coordinator.jsonl",
        "events.log",
        "history.jsonl",
        "story.html",
        "tape.jsonl",
        "verdict.json",
    ]
    record = json.loads((run / "verdict.json").read_text())
    assert (record["seed"], record["plan"], record["ending"]) == (3, "standard", "held")
    draws = [json.loads(line) for line in (run / "tape.jsonl").read_text().splitlines()]
    assert len(draws) == record["draws"]
    assert set(draws[0]) == {"label", "options", "taken"}
    operations = [json.loads(line) for line in (run / "history.jsonl").read_text().splitlines()]
    inserts = [each for each in operations if each["asked"].get("what") == "insert"]
    assert {each["outcome"] for each in inserts} <= {"ok", "fail", "unknown"}
    answered = sum(each["outcome"] == "ok" for each in inserts)
    assert 2 * answered >= len(record["report"]["acknowledged"]), "an insert brings two blocks at most"


def test_events_stand_in_fixed_columns_with_a_mark_each(run: Path) -> None:
    lines = [line for line in (run / "events.log").read_text().splitlines() if not line.startswith("#")]
    marks = {kind.mark for kind in Kind}
    assert {line[2] for line in (run / "events.log").read_text().splitlines() if line.startswith("#")} == marks
    assert len(lines) > 2 * 30, "at least a request and a response per block"
    for line in lines:
        float(line[:12])
        assert line[14] in marks
    assert [float(line[:12]) for line in lines] == sorted(float(line[:12]) for line in lines)


def test_every_request_has_its_reply_in_the_record_of_the_coordinator(run: Path) -> None:
    messages = [json.loads(line) for line in (run / "coordinator.jsonl").read_text().splitlines()]
    asked = [(each["session"], each["xid"]) for each in messages if each["what"] == "request"]
    answered = [(each["session"], each["xid"]) for each in messages if each["what"] == "reply"]
    assert asked == answered


def test_the_story_needs_nothing_from_anywhere(run: Path) -> None:
    page = (run / "story.html").read_text()
    assert "src=" not in page
    assert "{{" not in page
    assert "r1 fetches" in page


@pytest.mark.slow
def test_a_run_replays_from_its_tape(run: Path) -> None:
    result = chsim("replay", str(run), "--format", "jsonl")
    assert result.exit_code == 0
    record, told = json.loads((run / "verdict.json").read_text()), json.loads(result.stdout)
    assert told["identical"] is True
    assert told["trace_hash"] == {"recorded": record["trace_hash"], "replayed": record["trace_hash"]}
    assert told["choices"] == {"recorded": record["draws"], "replayed": record["draws"]}
    assert told["verdict"] == {"recorded": "held", "replayed": "held"}
    assert (told["first_other_event"], told["first_other_choice"]) == (None, None)


@pytest.mark.slow
def test_a_tape_of_another_program_is_undecided_and_told_where_it_parts(run: Path, tmp_path: Path) -> None:
    other = tmp_path / "other"
    shutil.copytree(run, other)
    lines = (run / "tape.jsonl").read_text().splitlines()
    (other / "tape.jsonl").write_text("\n".join([lines[1], lines[0]]))
    result = chsim("replay", str(other), "--format", "jsonl")
    assert result.exit_code == 2
    told = json.loads(result.stdout)
    assert (told["identical"], told["ending"], told["first_other_choice"]) == (False, "undecided", 1)
    assert "has changed since" in told["message"]
    parting = told["first_other_event"]
    recorded = [line for line in (run / "events.log").read_text().splitlines() if not line.startswith("#")]
    assert parting["recorded"] == recorded[parting["event"] - 1] != parting["replayed"]


def test_a_folder_that_holds_no_run_is_wrong_usage(tmp_path: Path) -> None:
    result = chsim("replay", str(tmp_path))
    assert result.exit_code == 2
    assert "is not the folder of a run" in result.output


@pytest.mark.slow
@pytest.mark.timeout(3600)
def test_recording_changes_nothing() -> None:
    recording = Recording()
    recorded = judge(5, ALL_PLANS["standard"], recording=recording)
    plain = judge(5, ALL_PLANS["standard"])
    assert recorded.report is not None
    assert plain.report is not None
    assert recorded.report.trace_hash == plain.report.trace_hash


@pytest.mark.parametrize(
    ("problem", "exit_code", "said"),
    [
        (PropertyBroken("a promise", "not kept"), 1, "a promise: not kept"),
        (ValueError("what is this"), 1, "no unhandled exception: ValueError: what is this"),
        (ExceptionGroup("several", [PropertyBroken("a promise", "not kept")]), 1, "a promise: not kept"),
        (SimulationError("cannot go on"), 2, "cannot go on"),
        (DidNotConverge("900 s after healing"), 3, "900 s after healing"),
    ],
)
def test_the_exit_code_says_how_it_ended(
    problem: Exception, exit_code: int, said: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("clickhouse_sim.simulation.reports.verdict.simulate", _raising(problem))
    result = chsim("--seed", "1", "--format", "pretty", "--runs", str(tmp_path))
    assert result.exit_code == exit_code
    assert said in result.output
    assert chsim("--seeds", "1..3", "--runs", str(tmp_path)).exit_code == exit_code


@pytest.mark.slow
@pytest.mark.timeout(3600)
def test_a_history_that_fails_tells_what_it_drew_and_reached(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(at_rest, "check_settings", _raising(PropertyBroken("a promise", "not kept")))
    result = chsim("--seed", "1", "--runs", str(tmp_path / "my runs"))
    assert result.exit_code == 1
    assert "lost commit request or reply (weight 8)" in result.output
    assert f"replay '{tmp_path}/my runs/" in result.output
    assert re.search(r"Reached: \d+ × ", chsim("--seeds", "1..1", "--runs", str(tmp_path)).output)


def _raising(problem: Exception) -> Callable[..., None]:
    def simulate(*arguments: object, **more: object) -> None:
        raise problem

    return simulate


@pytest.mark.slow
@pytest.mark.timeout(3600)
def test_many_seeds_on_two_processes(tmp_path: Path) -> None:
    result = chsim("--plan", "plain", "--seeds", "1..3", "--jobs", "2", "--runs", str(tmp_path))
    assert result.exit_code == 0, result.output
    assert "3 seeds, 0 failed" in result.output
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("arguments", [[], ["--seed", "1", "--seeds", "1..2"], ["--seeds", "9..1"], ["--accept"]])
def test_wrong_usage(arguments: list[str]) -> None:
    assert chsim(*arguments).exit_code == 2


def test_the_plans_of_the_command_are_those_of_the_simulation() -> None:
    assert tuple(ALL_PLANS) == PLAN_NAMES
