"""The order in which to restore the replicas of a table that has lost its znodes.

The replica that creates the table's znodes attaches its parts under new names. The others clone it and keep theirs in
detached/ (StorageReplicatedMergeTree.cpp, `restoreMetadataInZooKeeper`). So the first replica decides the rows.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import cached_property

from clickhouse_sim.inspector.diagnosis.missing_parts import blocks_in
from clickhouse_sim.inspector.diagnosis.steps import Action, Step
from clickhouse_sim.inspector.diagnosis.wording import listed
from clickhouse_sim.inspector.model.entries import outermost
from clickhouse_sim.inspector.model.hosts import Layout, labels, responding, table_names
from clickhouse_sim.inspector.model.table import Replica, ServerState, Table
from clickhouse_sim.inspector.sources.discovery import sql_name
from clickhouse_sim.inspector.sources.snapshot import Snapshot
from replica.protocol.part_name import PartName
from replica.protocol.part_set import PartSet
from replica.protocol.plurals import counted
from replica.protocol.quoting import string_literal

Naming = Callable[[ServerState], str]
"""Returns what the steps call a replica."""


class UnattachedPeers:
    """Find the other servers of a replica's shard that have its table detached, and so hide their parts."""

    def __init__(self, snapshot: Snapshot) -> None:
        self._layout, self._names = Layout(snapshot), labels(snapshot)
        self._reports = {report.name: report for report in responding(snapshot)}
        self._attached = {name: table_names(report, "replicas") for name, report in self._reports.items()}
        self._detached = {name: table_names(report, "detached_tables") for name, report in self._reports.items()}

    def certain(self, state: ServerState) -> list[str]:
        return [self._names[name] for name in self._lacking(state) if state.table_name in self._detached[name]]

    def possible(self, state: ServerState) -> list[str]:
        """Also return those that lack the table, on a release that does not list detached ones."""
        return [
            self._names[name]
            for name in self._lacking(state)
            if state.table_name in self._detached[name] or "detached_tables" not in self._reports[name].rows
        ]

    def _lacking(self, state: ServerState) -> Iterator[str]:
        own = self._reports[state.server]
        for name, report in self._reports.items():
            if state.table_name not in self._attached[name] and self._layout.are_replicas(own, report):
                yield name


@dataclass
class TableRestore:
    """The replicas of one shard of a table that have no znodes. `exists` says whether the table has any.

    `unattached` names the other servers of the shard that may have the table detached.
    """

    snapshot: Snapshot
    path: str
    states: list[ServerState]
    exists: bool
    unattached: list[str]

    @cached_property
    def is_order_known(self) -> bool:
        """Whether the parts of every replica were read, and their names come from one log."""
        if self.exists:
            return True
        if self.unattached or any("parts" not in report.rows for report in self.snapshot.servers):
            return False
        return all(self._newest.containing(part) for state in self.states for part in state.active_parts)

    @cached_property
    def in_order(self) -> list[ServerState]:
        """The first is the one that needs the fewest parts from the others."""

        def work(state: ServerState) -> tuple[bool, int, int, int]:
            needed = self._needed_parts(state)
            has_dropped_rows = any(self._seems_dropped(part) for part in state.active_parts)
            return has_dropped_rows, sum(map(len, needed.values())), len(needed), -_rows(state)

        return sorted(self.states, key=work)

    def steps(self, name_of: Naming) -> list[Step]:
        """Parts that the first replica lacks are attached on one that has them, in place of its outdated ones."""
        first, *others = self.in_order
        needed = {} if self.exists else self._needed_parts(first)
        replaced = PartSet(part for part, own in needed.items() if own)
        steps = [
            Step(Action.REMOVE_PART, name_of(first), row["name"], sql_name(first.table_name))
            for part, row in (first.parts or {}).items()
            if replaced.containing(part)
        ]
        if steps:
            steps = [Step(Action.STOP, name_of(first)), *steps, Step(Action.START, name_of(first))]
        for group in ([first], others):
            for verb in ("RESTART", "RESTORE"):
                for state in group:
                    statement = f"SYSTEM {verb} REPLICA {sql_name(state.table_name)}"
                    steps.append(Step(Action.SQL, name_of(state), value=statement))
        for part in needed:
            holder = next(state for state in others if part in state.active_parts)
            row = holder.active_parts[part]
            is_name_free = all(detached["name"] != row["name"] for detached in holder.detached or ())
            if row["rows"] and is_name_free:
                statement = f"ALTER TABLE {sql_name(holder.table_name)} ATTACH PART {string_literal(row['name'])}"
                steps.append(Step(Action.SQL, name_of(holder), value=statement))
        return steps

    def comparison(self, name_of: Naming) -> str:
        """Return what differs between the replicas, or ""."""
        if self.exists or len(set(map(_rows, self.states))) == 1:
            return ""
        first = self.in_order[0]
        counts = (f"{counted(_rows(state), 'row')} on {name_of(state)}" for state in self.in_order)
        text = f"{'.'.join(first.table_name)} has {listed(counts, 5)}."
        if dropped := [part for part in self._newest if self._seems_dropped(part) and part not in first.active_parts]:
            text += f" {name_of(first)} seems to have dropped {listed(dropped)}, which the steps leave in detached/."
        elif _rows(first) < max(map(_rows, self.states)):
            text += f" {name_of(first)} is further with merges or mutations."
        return text

    def as_table(self) -> Table:
        """Return a table without znodes, for a rehearsal."""
        replicas = [
            Replica(state.replica, f"{self.path}/replicas/{state.replica}", state.table_name, False, server=state)
            for state in self.states
        ]
        return Table(self.path, self.snapshot, replicas)

    @cached_property
    def _newest(self) -> PartSet:
        """The active parts that no replica has merged or mutated further."""
        return outermost(part for state in self.states for part in state.active_parts)

    def _needed_parts(self, state: ServerState) -> dict[PartName, list[PartName]]:
        """Return the newest parts whose rows the replica lacks, each with its own parts that they replace."""
        own, needed = outermost(state.active_parts), {}
        for part in self._newest:
            pieces = own.covered_by(part)
            rows = next(other.active_parts[part]["rows"] for other in self.states if part in other.active_parts)
            has_all_blocks = blocks_in(pieces) == part.blocks_count
            has_all_rows = sum(state.active_parts[piece]["rows"] for piece in pieces) == rows
            is_mutated = all(piece.data_version >= part.mutation for piece in pieces)
            if not (is_mutated and (has_all_blocks or has_all_rows)) and not self._seems_dropped(part):
                needed[part] = pieces
        return needed

    def _seems_dropped(self, part: PartName) -> bool:
        return part.max_block < self._drops.get(part.partition_id, 0)

    @cached_property
    def _drops(self) -> dict[str, int]:
        """By partition, the block number of a likely DROP PARTITION or TRUNCATE.

        Such a statement takes a number and removes everything below it, so it is just below a replica's first part.
        """
        numbers: dict[str, int] = {}
        taken = {(part.partition_id, part.mutation) for state in self.states for part in state.active_parts}
        for own in (outermost(state.active_parts) for state in self.states):
            for partition in own.partition_ids():
                number = own.in_partition(partition)[0].min_block - 1
                is_used = any(
                    part.min_block <= number <= part.max_block for part in self._newest.in_partition(partition)
                )
                if not is_used and (partition, number) not in taken:
                    numbers[partition] = max(number, numbers.get(partition, 0))
        return numbers


def _rows(state: ServerState) -> int:
    return sum(row["rows"] for row in state.active_parts.values())
