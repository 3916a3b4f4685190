"""The parts that SYSTEM RESTORE REPLICA leaves in detached/ on every replica but the first.

Block numbers restart with a table's znodes, so the name of such a part does not show whether the table has its rows.
A chsim server records the old names that it has attached. ClickHouse does not.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from typing import NamedTuple

from clickhouse_sim.inspector.diagnosis.findings import Finding, Severity, finding
from clickhouse_sim.inspector.diagnosis.ignored_parts import has_blocks
from clickhouse_sim.inspector.diagnosis.missing_parts import blocks_in
from clickhouse_sim.inspector.diagnosis.server_reasons import unix_time
from clickhouse_sim.inspector.diagnosis.steps import Action, Step
from clickhouse_sim.inspector.diagnosis.waits import Waits
from clickhouse_sim.inspector.diagnosis.wording import listed
from clickhouse_sim.inspector.model.entries import decode_detached, decode_part, outermost
from clickhouse_sim.inspector.model.table import Replica, Table
from clickhouse_sim.inspector.sources.capture import RESTORED_PARTS
from clickhouse_sim.inspector.sources.discovery import sql_name
from clickhouse_sim.inspector.sources.recheck import RESTORED, RESTORED_IDS
from clickhouse_sim.inspector.sources.snapshot import Row
from replica.protocol.part_name import PartName
from replica.protocol.part_set import PartSet
from replica.protocol.quoting import string_literal


class Restoration:
    """What is known about a restore of the table. `attached` has the old names of the first replica's parts."""

    def __init__(self, table: Table) -> None:
        self._table = table
        names = [name.partition(RESTORED)[2] for name in table.node(RESTORED_IDS).children]
        names += table.node(RESTORED_PARTS).children
        self.attached = outermost(filter(None, map(decode_part, names)))

    @property
    def is_exact(self) -> bool:
        """Whether the server has recorded which parts it attached."""
        return len(self.attached) > 0

    def has_rows_of(self, part: PartName) -> bool:
        return bool(self.attached.containing(part)) or blocks_in(self.attached.covered_by(part)) == part.blocks_count

    def is_older(self, row: Row, znode: str) -> bool:
        """ClickHouse dates a directory when it detaches it, just before it creates the replica's znodes."""
        return 0 < unix_time(row["modification_time"]) <= self._table.snapshot.nodes[znode].stat.ctime // 1000

    def is_leftover(self, replica: Replica, part: PartName, row: Row) -> bool:
        """For a directory without a prefix that only some replicas have."""
        if self.is_exact or self.is_older(row, replica.path):
            return True
        is_undated = not (self._table.is_chsim(replica) or unix_time(row["modification_time"]))  # before 23.1
        return is_undated and self.is_foreign(part)

    def is_foreign(self, part: PartName) -> bool:
        """Whether these znodes have never allocated its block numbers."""
        table = self._table
        if table.snapshot.node(f"{table.path}/block_numbers/{part.partition_id}") is None:
            return True
        return 0 < (table.next_block(part.partition_id) or 0) <= part.max_block

    def explains(self, row: Row) -> bool:
        """Whether a directory with a prefix, as of a broken or outdated part, is from before the restore."""
        _, part = decode_detached(row["name"])
        is_known = part is not None and self.is_exact and (self.has_rows_of(part) or self.is_foreign(part))
        return is_known or self.is_older(row, self._table.path)


class _Leftover(NamedTuple):
    """A directory in detached/ from before the znodes were created."""

    replica: str
    directory: str
    part: PartName
    is_covered: bool  # by the names of the parts that the replica has or will get


def leftovers(waits: Waits) -> Iterator[Finding]:
    """Report the parts that a restore has left in detached/, unless their rows are known to be in the table."""
    table, restoration = waits.table, Restoration(waits.table)
    detached = {
        replica: {row["name"]: row for row in replica.server.detached}
        for replica in table.replicas
        if replica.server and replica.server.detached is not None and replica.is_working and replica.is_complete
    }
    places: dict[PartName, list[tuple[str, str]]] = defaultdict(list)
    uncovered = set()
    for replica in detached:
        for leftover in _leftovers_on(replica, waits, restoration, detached):
            places[leftover.part].append((leftover.replica, leftover.directory))
            if not leftover.is_covered:
                uncovered.add(leftover.part)
    if places:
        yield _finding(table, places, sorted(uncovered), is_exact=restoration.is_exact)


def _leftovers_on(
    replica: Replica, waits: Waits, restoration: Restoration, detached: dict[Replica, dict[str, Row]]
) -> Iterator[_Leftover]:
    """Yield the leftovers of one replica. `detached` has the directories of every replica that can be compared."""
    if not detached[replica]:
        return
    filled = parts_with_rows(waits, replica)
    for name, row in detached[replica].items():
        reason, part = decode_detached(name)
        if part is None or restoration.has_rows_of(part):
            continue
        is_covered = not restoration.is_exact and has_blocks(part, filled[part.partition_id])
        if reason:
            is_outdated = reason == "ignored" and (is_covered or waits.table.is_chsim(replica))
            is_left = restoration.explains(row) and not is_outdated
        elif all(name in directories for directories in detached.values()):
            is_left = False  # a DETACH statement leaves it on every replica
        else:
            is_left = restoration.is_leftover(replica, part, row)
        if is_left:
            yield _Leftover(replica.name, name, part, is_covered)


def _finding(
    table: Table, found: dict[PartName, list[tuple[str, str]]], uncovered: list[PartName], *, is_exact: bool
) -> Finding:
    """`found` has the replicas and directories of each part."""
    names = {replica.name: replica.table_name for replica in table.replicas}  # those of inner tables can differ
    chosen = PartSet()
    attach, drop = [], []
    for part, places in sorted(found.items(), key=lambda item: (-item[0].level, -item[0].mutation, item[0])):
        for replica, name in places:
            alter = f"ALTER TABLE {sql_name(names[replica] or ('', table.path))}"
            statement = f"{alter} DROP DETACHED PART {string_literal(name)} SETTINGS allow_drop_detached = 1"
            drop.append(Step(Action.SQL, replica, value=statement))
            if not decode_detached(name)[0] and not chosen.intersecting(part) and chosen.add(part):
                attach.append(Step(Action.SQL, replica, value=f"{alter} ATTACH PART {string_literal(name)}"))
    holders = sorted({replica for places in found.values() for replica, _ in places})
    evidence = f"detached/ on {listed(holders)} has {listed(sorted(found))} from before the znodes were created."
    if uncovered:
        evidence += f" No active part covers {listed(uncovered)}, so the table may lack those rows."
    if not is_exact:
        evidence += " SYSTEM RESTORE REPLICA renumbers parts, so names do not prove that the table has or lacks any."
    severity = Severity.WARNING if uncovered else Severity.UNKNOWN
    return finding(severity, "rows-detached", table, holders[0], evidence, attach=attach or None, drop=drop)


def parts_with_rows(waits: Waits, replica: Replica) -> dict[str, list[PartName]]:
    """Return by partition what the replica has or will get, without the empty parts that replace lost ones."""
    known = (replica.server.parts if replica.server else None) or {}
    found = defaultdict(list)
    for part in {*waits.queues[replica].queue.virtual_parts, *known}:
        row = known.get(part)
        if not part.is_fake_drop_range and (row is None or (row["active"] and row["rows"])):
            found[part.partition_id].append(part)
    return found
