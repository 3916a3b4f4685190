"""Throughput of the identity gateway: in memory, as a filter, and with a ledger on disk."""

from __future__ import annotations

import json
import shutil
import sqlite3
import subprocess
import sys
import tempfile
import time
from itertools import count
from pathlib import Path
from random import Random

from benchmarks.report import Row, compared, in_turns
from clickhouse_sim.ingest.gateway import DedupeGateway, Event, SqliteIdentityLedger
from clickhouse_sim.ingest.gateway.sqlite_ledger import TUNING

_EVENTS = 200_000
_DISTINCT = 100_000
_CLAIMS = 200
_FEW, _MANY = 30_000, 300_000
_BATCH = 1500  # about as many of these lines as the command reads at a time
_WHAT = f"{_EVENTS:,} events, half of them repeats"


def dedupe() -> list[Row]:
    lines = [_line(number * 7919 % _DISTINCT) for number in range(_EVENTS)]
    with tempfile.TemporaryDirectory(prefix="chsim-bench-") as name:
        folder = Path(name)
        return [
            *_in_memory(lines),
            *_as_a_filter(lines, folder / "events.jsonl"),
            *_on_disk(folder),
            *_scaling(folder),
        ]


def _line(number: int) -> str:
    page = {"page": f"/item/{number % 1000}", "milliseconds": number % 977}
    return json.dumps({"id": f"event-{number:08d}", "nodeId": f"node-{number % 7}", "sequence": number, **page})


def _in_memory(lines: list[str]) -> list[Row]:
    """The gateway beside a bare set of the ids, which forgets nothing, and beside the reading of the same lines."""
    events: list[Event] = [json.loads(line) for line in lines]
    by_sequence: list[Event] = [{"nodeId": each["nodeId"], "sequence": each["sequence"]} for each in events]
    by_id, by_node, bare, reading = in_turns(
        (lambda: _gateway(events), lambda: _gateway(by_sequence), lambda: _set(events), lambda: _read(lines))
    )
    return [
        _rate(f"gateway, by id, {_WHAT}", by_id, "a set of the ids", bare),
        _rate("gateway, by id", by_id, "json.loads of the lines", reading),
        _rate("gateway, by node and sequence", by_node, "a set of the ids", bare),
    ]


def _gateway(events: list[Event]) -> int:
    gateway = DedupeGateway()
    return sum(map(gateway.filter, events))


def _set(events: list[Event]) -> int:
    seen: set[object] = set()
    for event in events:
        identity = event["id"]
        if identity not in seen:
            seen.add(identity)
    return len(seen)


def _read(lines: list[str]) -> None:
    for line in lines:
        json.loads(line)


def _rate(what: str, ours: float, beside: str, theirs: float) -> Row:
    return compared(what, _EVENTS / ours, beside, _EVENTS / theirs, "{:,.0f} /s", True)


def _as_a_filter(lines: list[str], path: Path) -> list[Row]:
    """The command over a file, its start included, beside jq, which reads and writes the same lines."""
    path.write_text("\n".join(lines) + "\n")
    command = [sys.executable, "-m", "clickhouse_sim", "dedupe", str(path)]
    jq = shutil.which("jq")
    if jq is None:
        (ours,) = in_turns((lambda: _run(command),), rounds=3)
        alone = compared("chsim dedupe", _EVENTS / ours, "", None, "{:,.0f} /s", True)
        return [alone, Row("  compared with jq", "", "jq is not installed here: apt-get install jq")]
    ours, theirs = in_turns((lambda: _run(command), lambda: _run([jq, "-c", ".", str(path)])), rounds=3)
    return [_rate(f"chsim dedupe, {_WHAT}", ours, "jq -c .", theirs)]


def _run(command: list[str]) -> None:
    subprocess.run(command, stdout=subprocess.DEVNULL, check=True)


def _on_disk(folder: Path) -> list[Row]:
    """New identities, each synced, beside rows of a bare table in a file of the same settings; and all in one."""
    fresh = (str(number) for number in count())
    ledger = SqliteIdentityLedger(folder / "ledger", 1_000_000)
    bare = _bare_table(folder / "bare")

    def claim() -> None:
        for _ in range(_CLAIMS):
            ledger.claim(next(fresh), 0)

    def claim_together() -> None:
        with ledger.together():
            claim()

    def insert() -> None:
        for _ in range(_CLAIMS):
            bare.execute("INSERT INTO t VALUES (?)", (next(fresh),))

    one_by_one, together, inserted = in_turns((claim, claim_together, insert))
    ledger.close()
    bare.close()
    form, beside = "{:,.0f} /s", "SQLite INSERT, each synced"
    return [
        compared("ledger claims, each synced", _CLAIMS / one_by_one, beside, _CLAIMS / inserted, form, True),
        compared(f"ledger claims, batches of {_CLAIMS}", _CLAIMS / together, beside, _CLAIMS / inserted, form, True),
    ]


def _scaling(folder: Path) -> list[Row]:
    """Time per event at two sizes, and the floor: the same random ids in a bare table, synced as often."""
    (ours_few, bare_few), (ours_many, bare_many) = (_seconds_per_event(folder, events) for events in (_FEW, _MANY))
    form, beside = "{:,.1f} µs per event", f"{_FEW:,} events"
    return [
        compared(f"chsim dedupe --ledger, {_MANY:,} events", ours_many * 1e6, beside, ours_few * 1e6, form, False),
        compared(f"  bare SQLite, {_MANY:,} events", bare_many * 1e6, beside, bare_few * 1e6, form, False),
    ]


def _seconds_per_event(folder: Path, events: int) -> tuple[float, float]:
    random = Random(events)
    ids = [random.randbytes(16).hex() for _ in range(events)]
    path = folder / f"{events}.jsonl"
    path.write_text("".join(f"{json.dumps({'id': each})}\n" for each in ids))
    command = [sys.executable, "-m", "clickhouse_sim", "dedupe", str(path), "--capacity", str(events)]
    started = time.perf_counter()
    _run([*command, "--ledger", str(folder / f"{events}.ledger")])
    ours = time.perf_counter() - started
    bare = _bare_table(folder / f"{events}.bare")
    started = time.perf_counter()
    for start in range(0, events, _BATCH):
        bare.execute("BEGIN")
        bare.executemany("INSERT INTO t VALUES (?)", zip(ids[start : start + _BATCH]))
        bare.execute("COMMIT")
    bare.close()
    return ours / events, (time.perf_counter() - started) / events


def _bare_table(path: Path) -> sqlite3.Connection:
    bare = sqlite3.connect(path, isolation_level=None)
    for statement in (*TUNING, "PRAGMA journal_mode = WAL", "PRAGMA synchronous = FULL"):
        bare.execute(statement)
    bare.execute("CREATE TABLE t (k TEXT PRIMARY KEY) WITHOUT ROWID")
    return bare
