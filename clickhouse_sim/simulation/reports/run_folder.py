"""Writes and reads the folder of a recorded run.

It contains `tape.jsonl` (random choices), `events.log`, `history.jsonl` (client operations), `coordinator.jsonl`
(coordinator messages), `verdict.json` and `story.html` (the timeline).
"""

from __future__ import annotations

import json
import shlex
from collections.abc import Iterable, Iterator
from dataclasses import asdict, dataclass
from enum import Enum
from pathlib import Path
from typing import Any

import clickhouse_sim
from clickhouse_sim.simulation.harness.recording import Recording
from clickhouse_sim.simulation.harness.report import Course
from clickhouse_sim.simulation.model.errors import NotARun
from clickhouse_sim.simulation.reports.story import story_page
from clickhouse_sim.simulation.reports.verdict import Ending, Verdict
from clickhouse_sim.simulation.runners.registry import ALL_PLANS, AnyPlan
from clickhouse_sim.simulation.world.events import Kind
from clickhouse_sim.simulation.world.tape import Draw, Tape
from coordinator.clients.local_service import Exchange

TAPE = "tape.jsonl"
EVENTS = "events.log"
HISTORY = "history.jsonl"
COORDINATOR = "coordinator.jsonl"
VERDICT = "verdict.json"
STORY = "story.html"


@dataclass(frozen=True, slots=True)
class RecordedRun:
    """The data that a replay needs. `events` are lines, and `version` is the release that recorded the run."""

    seed: int
    plan_name: str
    draws: list[Draw]
    events: list[str]
    verdict: Verdict
    trace_hash: str
    version: str

    @property
    def plan(self) -> AnyPlan:
        return ALL_PLANS[self.plan_name]


def write_run(
    folder: Path, title: str, drawn: tuple[int, str] | None, tape: Tape, verdict: Verdict, recording: Recording
) -> None:
    """Create the folder, write the run into it, and point the link `latest` at it. Raises OSError.

    `drawn` is the run's seed and the name of its plan, or None for a scenario, which makes no random choices.
    """
    folder.mkdir(parents=True)
    _write_lines(folder / TAPE, (draw._asdict() for draw in tape.draws))
    legend = (f"# {kind.mark}  {kind.does or kind.label}\n" for kind in Kind)
    (folder / EVENTS).write_text("".join([*legend, *(f"{event}\n" for event in recording.events)]), "utf-8")
    _write_lines(folder / HISTORY, map(asdict, recording.operations))
    _write_lines(folder / COORDINATOR, (_message(seconds, each) for seconds, each in recording.exchanges))
    record = {
        "title": title,
        "seed": drawn[0] if drawn else None,
        "plan": drawn[1] if drawn else None,
        "ending": str(verdict.ending),
        "property": verdict.property,
        "message": verdict.message,
        "trace_hash": recording.trace_hash(),
        "draws": len(tape),
        "version": clickhouse_sim.__version__,
        "report": None if verdict.report is None else _report_record(verdict.report),
    }
    (folder / VERDICT).write_text(json.dumps(record, indent=2) + "\n", "utf-8")
    replay = replay_command(folder) if drawn else ""
    page = story_page(title, verdict.ending.text, verdict.failure_text(), replay, recording)
    (folder / STORY).write_text(page, "utf-8")
    _point_latest_at(folder)


def _report_record(report: Course) -> dict[str, Any]:
    """Return the fields of a report, with its metrics among them."""
    record = asdict(report)
    record.pop("trace_hash", None)  # it was taken before the servers stopped, so it differs from that of the run
    metrics: dict[str, Any] = record.pop("metrics", {})
    return record | metrics


def replay_command(folder: Path) -> str:
    """Return the shell command that replays the run."""
    return f"chsim simulate replay {shlex.quote(str(folder))}"


def read_run(folder: Path) -> RecordedRun:
    """Raises NotARun."""
    try:
        record = json.loads((folder / VERDICT).read_text("utf-8"))
        if record["seed"] is None:
            raise NotARun(f"{folder} records a scenario; run it again with --scenario")
        lines = (folder / TAPE).read_text("utf-8").splitlines()
        draws = [Draw(**json.loads(line)) for line in lines]
        verdict = Verdict(Ending(record["ending"]), str(record["property"]), str(record["message"]))
        run = RecordedRun(
            int(record["seed"]),
            str(record["plan"]),
            draws,
            _read_events(folder / EVENTS),
            verdict,
            str(record["trace_hash"]),
            str(record["version"]),
        )
    except OSError as problem:
        raise NotARun(f"{folder} is not the folder of a run: {problem.strerror} ({problem.filename})") from problem
    except (KeyError, TypeError, ValueError) as problem:
        raise NotARun(f"{folder} holds a run that cannot be read: {problem}") from problem
    if run.plan_name not in ALL_PLANS:
        raise NotARun(f"{folder} was recorded with an unknown plan: {run.plan_name}")
    if any(not 0 <= draw.taken < draw.options for draw in draws):
        raise NotARun(f"{folder}: tape.jsonl contains a choice that is out of range")
    return run


def _read_events(file: Path) -> list[str]:
    """The lines without the legend. Only a line feed ends one: an error in it may quote anything else."""
    lines = file.read_bytes().decode("utf-8").removesuffix("\n").split("\n")
    return [line for line in lines if not line.startswith("#")]


def _message(seconds: float, exchange: Exchange) -> dict[str, Any]:
    return {
        "seconds": round(seconds, 6),
        "client": exchange.client,
        "session": exchange.session_id,
        "what": exchange.what,
        "xid": exchange.xid,
        "type": type(exchange.message).__name__,
        "message": _plain(exchange.message),
    }


def _plain(value: Any) -> Any:
    """Convert a record to JSON. Bytes become text, with escapes where needed, and enums become their names."""
    match value:
        case bytes():
            return value.decode("utf-8", "backslashreplace")
        case Enum():
            return value.name
        case None | bool() | int() | float() | str():
            return value
    names: tuple[str, ...] = getattr(value, "_fields", ()) or getattr(type(value), "__slots__", ())
    if isinstance(value, list | tuple) and not names:
        return [_plain(each) for each in value]
    return {"record": type(value).__name__} | {name: _plain(getattr(value, name)) for name in names}


def _write_lines(path: Path, records: Iterable[dict[str, Any]]) -> None:
    with path.open("w", encoding="utf-8") as file:
        file.writelines(_lines(records))


def _lines(records: Iterable[dict[str, Any]]) -> Iterator[str]:
    for record in records:
        yield json.dumps(record, separators=(",", ":"), default=str) + "\n"


def _point_latest_at(folder: Path) -> None:
    link = folder.parent / "latest"
    if link.is_symlink() or not link.exists():
        link.unlink(missing_ok=True)
        link.symlink_to(folder.name)
