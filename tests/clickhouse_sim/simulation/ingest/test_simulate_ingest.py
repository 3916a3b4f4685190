"""`chsim simulate --plan dedupe|partition-log`: played, recorded, replayed and shrunk as any other history."""

from __future__ import annotations

import json
from dataclasses import replace
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from clickhouse_sim.cli.main import main
from clickhouse_sim.ingest.gateway import DedupeGateway
from clickhouse_sim.ingest.gateway.window_memory import WindowMemory
from clickhouse_sim.ingest.partition_log import PartitionLog, consume
from clickhouse_sim.simulation.harness.recording import Recording
from clickhouse_sim.simulation.reports.verdict import judge
from clickhouse_sim.simulation.runners.registry import ALL_PLANS
from tests.support.seeds import SEARCH

NAMES = ("dedupe", "partition-log")


def chsim(*arguments: str) -> Result:
    result = CliRunner().invoke(main, ["simulate", *arguments])
    assert result.exception is None or isinstance(result.exception, SystemExit), result.exception
    return result


@pytest.mark.parametrize("name", NAMES)
def test_a_seed_is_a_run_that_replays(name: str, tmp_path: Path) -> None:
    seed = next(seed for seed in SEARCH if _has_a_crash_and_an_unknown_outcome(name, seed))
    result = chsim("--plan", name, "--seed", str(seed), "--runs", str(tmp_path))
    assert result.exit_code == 0, result.output
    assert "simulated seconds; faults: " in result.stderr
    run = (tmp_path / "latest").resolve()
    record = json.loads((run / "verdict.json").read_text())
    assert (record["seed"], record["plan"], record["ending"]) == (seed, name, "held")
    operations = [json.loads(line) for line in (run / "history.jsonl").read_text().splitlines()]
    assert {each["outcome"] for each in operations} >= {"ok", "unknown"}
    assert "is killed" in (run / "events.log").read_text()
    assert "merges" not in (run / "story.html").read_text().partition('id="story"')[2].partition("</script>")[0]
    assert chsim("replay", str(run)).exit_code == 0


@pytest.mark.exhaustive
@pytest.mark.parametrize("name", NAMES)
@pytest.mark.timeout(3600)
def test_many_seeds_tell_what_they_reached(name: str, tmp_path: Path) -> None:
    result = chsim("--plan", name, "--seeds", "1..60", "--jobs", "2", "--runs", str(tmp_path))
    assert result.exit_code == 0, result.output
    assert "60 seeds, 0 failed" in result.stderr
    assert "Never reached" not in result.stderr
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("name", NAMES)
def test_recording_changes_nothing(name: str) -> None:
    recorded = judge(5, ALL_PLANS[name], recording=Recording()).report
    plain = judge(5, ALL_PLANS[name]).report
    assert recorded == plain is not None


@pytest.mark.parametrize(
    ("name", "broken", "property"),
    [
        (
            "dedupe",
            (WindowMemory, "forget_before", lambda self, at_ms: self._accepted_at.clear()),
            "an identity is accepted once within the window",
        ),
        (
            "partition-log",
            (consume, "_with", lambda consumer, offsets: replace(consumer, acked_upto=offsets[-1])),
            "unacknowledged messages are redelivered",
        ),
    ],
    ids=NAMES,
)
@pytest.mark.slow
@pytest.mark.timeout(3600)
def test_what_is_broken_is_found_replayed_and_shrunk(
    name: str, broken: tuple[object, str, object], property: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(*broken)
    seed = next(seed for seed in SEARCH if judge(seed, ALL_PLANS[name]).property == property)
    result = chsim("--plan", name, "--seeds", f"1..{seed}", "--runs", str(tmp_path))
    assert result.exit_code == 1, result.output
    found = [json.loads(line) for line in result.stdout.splitlines()]
    assert property in {each["property"] for each in found}
    run = Path(found[-1]["run"])
    replayed = chsim("replay", str(run))
    assert (replayed.exit_code, json.loads(replayed.stdout)["identical"]) == (1, True)
    shrunk = chsim("shrink", str(run), "--histories", "40", "--runs", str(tmp_path))
    assert shrunk.exit_code == 1
    latest = tmp_path / "latest"
    told = json.loads(shrunk.stdout)
    assert told["chosen"] == {"recorded": _cost(run), "shrunk": _cost(latest)}
    assert told["choices"]["shrunk"] <= told["choices"]["recorded"]
    assert told["histories"] <= 40
    assert told["finished"] or told["histories"] == 40
    assert sum(told["still_chosen"].values()) == _cost(latest)
    assert json.loads((latest / "verdict.json").read_text())["property"] == found[-1]["property"]
    assert _cost(latest) < _cost(run)

    monkeypatch.undo()
    mended = chsim("replay", str(run))
    told = json.loads(mended.stdout)
    assert (mended.exit_code, told["identical"], told["ending"]) == (2, False, "undecided")
    assert told["verdict"]["recorded"].startswith(f"broken: {found[-1]['property']}")
    parting = told["first_other_event"]
    assert parting["recorded"] != parting["replayed"]
    nothing = chsim("shrink", str(run), "--runs", str(tmp_path))
    assert nothing.exit_code == 2
    assert "no longer reproduces" in nothing.stdout


@pytest.mark.parametrize("name", NAMES)
def test_a_bug_is_an_unhandled_exception_and_not_a_history_without_end(
    name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def bug(self: object, *arguments: object) -> None:
        raise TypeError("a bug")

    monkeypatch.setattr(DedupeGateway, "filter_with_result", bug)
    monkeypatch.setattr(PartitionLog, "flush", bug)
    verdict = judge(1, ALL_PLANS[name])
    assert (verdict.property, verdict.message) == ("no unhandled exception", "TypeError: a bug")


def _has_a_crash_and_an_unknown_outcome(plan: str, seed: int) -> bool:
    recording = Recording()
    report = judge(seed, ALL_PLANS[plan], recording=recording).report
    return "crash" in report.faults and any(each.outcome == "unknown" for each in recording.operations)


def _cost(run: Path) -> int:
    """How many draws are not the plainest."""
    draws = [json.loads(line) for line in (run / "tape.jsonl").read_text().splitlines()]
    return sum(draw["taken"] != 0 for draw in draws)
