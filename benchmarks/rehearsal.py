"""How the CPU time of a rehearsal grows with the numbers of parts and queue entries."""

from __future__ import annotations

import time
from statistics import median

from benchmarks.processes import NotMeasured
from benchmarks.report import Row, compared
from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.sources.snapshot import NO_STAT, Node, ServerReport, Snapshot
from clickhouse_sim.rehearsal.rehearsal import Verdict
from clickhouse_sim.rehearsal.table import rehearsals_of
from coordinator.api import Create
from replica.protocol.log_entry import EntryType, LogEntry
from replica.protocol.part_name import PartName
from replica.protocol.znodes import Host, ReplicaContents, TableZnodes, table_creation

_SMALL, _LARGE = 300, 3000
_NOW = 1_800_000_000


def rehearsal() -> list[Row]:
    _seconds(10)  # loads the modules
    rounds = [(_seconds(_SMALL), _seconds(_LARGE)) for _ in range(3)]
    small, large = map(median, zip(*rounds, strict=True))
    return [compared(f"chsim rehearse, {_LARGE:,} parts", large, f"{_SMALL} parts", small, "{:,.1f} s", False, 12)]


def _seconds(parts: int) -> float:
    snapshot, started = _stalled_table(parts), time.process_time()
    (found,) = rehearsals_of(Diagnosis(snapshot))
    report = found.run(found.proposed_steps(), seeds=1, confirmed=["parts-to-fetch"])
    if report.verdict is not Verdict.CURED:
        raise NotMeasured(f"the rehearsal ended with {report.verdict}: {' '.join(report.reasons)}")
    return time.process_time() - started


def _stalled_table(count: int) -> Snapshot:
    """r2 has an entry for each part of one partition, and only the inactive r1 has the parts."""
    table = TableZnodes("/tables/t")
    r1, r2 = table.replica("r1"), table.replica("r2")
    values = {table.partition("all"): b"", r2.is_active: b""}
    for replica in (r1, r2):
        creations = table_creation(table, replica, ReplicaContents("primary key: k\n", "`k` UInt64\n", 0, False, ""))
        values |= {each.path: each.data for each in creations if isinstance(each, Create)}
        values |= {
            replica.log_pointer: b"0",
            replica.host: Host(replica.name, 9009, 9000, "db", "t").to_text().encode(),
        }
    for number in range(count):
        part = PartName.inserted("all", number)
        values[r1.part(str(part))] = b""
        values[r2.queue_entry(f"queue-{number:010}")] = (
            LogEntry(EntryType.GET_PART, 1, "r1", new_part=part).to_text().encode()
        )
    stat = NO_STAT._replace(ctime=(_NOW - 7200) * 1000, mtime=(_NOW - 7200) * 1000)
    snapshot = Snapshot(_NOW, {path: Node(data, stat) for path, data in values.items()}, [table.root])
    snapshot.nodes[r2.is_active].stat = stat._replace(ephemeral_owner=1)
    on_disk = [{"database": "db", "table": "t", "parts": [str(PartName.inserted("all", n)) for n in range(count)]}]
    snapshot.servers = [ServerReport("r1", is_down=True, on_disk=on_disk)]
    snapshot.link()
    return snapshot
