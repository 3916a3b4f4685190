"""`chsim check` on many tables in ZooKeeper, compared with a pipelined read of the same znodes."""

from __future__ import annotations

import subprocess
import sys
import tempfile
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from timeit import timeit

from benchmarks.processes import NotInstalled, NotMeasured
from benchmarks.report import Row, compared
from benchmarks.zookeeper import ZooKeeper
from clickhouse_sim.inspector.sources.session import with_session
from coordinator.api import Create, Session
from replica.protocol.log_entry import EntryType, LogEntry
from replica.protocol.part_name import PartName
from replica.protocol.znodes import Host, ReplicaContents, TableZnodes, table_creation
from replica.storage.parts.checksums import PartHeader

_SHARDS, _TABLES_PER_SHARD, _ZNODES_PER_TABLE = 4, 250, 200
_PARTS, _LOG_ENTRIES = 60, 10
_PIPELINE = 1000


def inspection() -> list[Row]:
    with ExitStack() as stack:
        try:
            zookeeper = stack.enter_context(ZooKeeper(Path(stack.enter_context(tempfile.TemporaryDirectory()), "zk")))
        except NotInstalled as missing:
            return [Row("chsim check", str(missing))]
        address = zookeeper.address
        paths = with_session(address, _populate)
        _check(address, "/0")  # warms up the JVM
        shard = timeit(partial(_check, address, "/0"), number=1)
        bare = timeit(lambda: with_session(address, lambda session: _read(session, paths)), number=1)
        whole = timeit(partial(_check, address, "/"), number=1)
    name = f"chsim check, {_SHARDS * _TABLES_PER_SHARD:,} tables"
    return [
        compared(name, whole, f"pipelined read of {len(paths):,} znodes", bare, "{:,.1f} s", False, target=3),
        compared(name, whole, f"{_SHARDS} × {_TABLES_PER_SHARD} tables", _SHARDS * shard, "{:,.1f} s", False),
    ]


async def _populate(session: Session) -> list[str]:
    paths: list[str] = []
    for shard in range(_SHARDS):
        await session.create(f"/{shard}")
        for number in range(_TABLES_PER_SHARD):
            znodes = _healthy_table(TableZnodes(f"/{shard}/t{number}"), number)
            await session.multi([Create(*each) for each in znodes.items()])
            paths += znodes
    return paths


def _healthy_table(table: TableZnodes, number: int) -> dict[str, bytes]:
    """Most of the znodes are parts, all of which `check` reads and compares."""
    parts = [PartName.inserted(str(number), block) for block in range(_PARTS)]
    header = PartHeader(bytes(16), 1, 1, bytes(16), bytes(16), bytes(16)).to_bytes()
    znodes: dict[str, bytes] = {}
    for replica in map(table.replica, ("r1", "r2")):
        creations = table_creation(table, replica, ReplicaContents("primary key: k\n", "`k` UInt64\n", 0, False, ""))
        znodes |= {each.path: each.data for each in creations if isinstance(each, Create)}
        znodes |= {replica.is_active: b"", replica.log_pointer: b"%d" % _LOG_ENTRIES}
        znodes[replica.host] = Host(replica.name, 9009, 9000, "db", f"t{number}").to_text().encode()
        znodes |= {replica.part(str(part)): header for part in parts}
    for index, part in enumerate(parts[-_LOG_ENTRIES:]):
        znodes[table.log_entry(f"log-{index:010}")] = (
            LogEntry(EntryType.GET_PART, 1, "r1", new_part=part).to_text().encode()
        )
    return znodes | {table.deduplication_hash(str(index)): b"" for index in range(_ZNODES_PER_TABLE - len(znodes))}


def _check(address: str, path: str) -> None:
    command = [sys.executable, "-m", "clickhouse_sim", "check", path, "--zookeeper", address, "--rate", "1e9"]
    done = subprocess.run(command, capture_output=True, text=True)
    if done.returncode:
        raise NotMeasured(f"chsim check exited with {done.returncode}: {done.stderr.strip()}")


async def _read(session: Session, paths: list[str]) -> None:
    for start in range(0, len(paths), _PIPELINE):
        await session.get_many(paths[start : start + _PIPELINE])
