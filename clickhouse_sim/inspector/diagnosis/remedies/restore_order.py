"""The order in which to restore the replicas of a table that has lost its znodes.

The replica that creates the table's znodes attaches its parts under new names. The others clone it and keep theirs in
detached/ (StorageReplicatedMergeTree.cpp, `restoreMetadataInZooKeeper`). So the first replica decides the rows, and
the parts that only another one has must be attached there.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, replace
from functools import cached_property
from itertools import count
from typing import Any

from clickhouse_sim.inspector.diagnosis.facts.inventory import Inventory
from clickhouse_sim.inspector.diagnosis.facts.parts import Part, Rows, newest
from clickhouse_sim.inspector.diagnosis.remedies.gate import Gate
from clickhouse_sim.inspector.diagnosis.remedies.remedy_values import dropping_znodes
from clickhouse_sim.inspector.diagnosis.remedies.side_tables import SideTable
from clickhouse_sim.inspector.diagnosis.remedies.steps import Action, Step, renaming
from clickhouse_sim.inspector.model.hosts import Layout, labels, responding, table_names
from clickhouse_sim.inspector.model.table import Replica, ServerState, Table
from clickhouse_sim.inspector.sources.discovery import sql_name
from clickhouse_sim.inspector.sources.snapshot import Snapshot
from replica.protocol.plurals import counted, listed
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

    inventory: Inventory
    path: str
    states: list[ServerState]
    exists: bool
    unattached: list[str]

    @property
    def is_order_known(self) -> bool:
        """Whether the parts of every replica were read."""
        is_read = all("parts" in report.rows for report in self.inventory.snapshot.servers)
        return self.exists or (is_read and not self.unattached)

    @cached_property
    def in_order(self) -> list[ServerState]:
        """The first is the one that needs the fewest parts from the others."""

        def work(state: ServerState) -> tuple[int, int, int]:
            needed = self._lacking(self._parts(state))
            return len(self._replaced(state, needed)), sum(part.rows or 0 for part in needed), -_rows(state)

        return sorted(self.states, key=work)

    def steps(self, name_of: Naming) -> list[Step]:
        """Parts that the table lacks are attached where they are, in place of the first replica's older ones."""
        first, steps = self.in_order[0], []
        if not self.exists and (replaced := self._replaced(first, list(self._needed))):
            directories = (version.directory for part in replaced for version in (part, *part.sources))
            steps = [
                Step(Action.REMOVE_PART, name_of(first), name, sql_name(first.table_name)) for name in directories
            ]
            steps = [Step(Action.STOP, name_of(first)), *steps, Step(Action.START, name_of(first))]
        attached = {part: state for part, state in self._needed.items() if part.rows}
        steps += self._restoring(name_of, attached)
        for part, state in attached.items():
            statement = f"ALTER TABLE {sql_name(state.table_name)} ATTACH PART {string_literal(part.directory)}"
            steps.append(Step(Action.SQL, name_of(state), value=statement))
        return steps

    def fallback(self, name_of: Naming) -> tuple[list[Step], list[SideTable]]:
        """Return the steps that attach nothing, but keep the partitions in doubt in side tables, and those tables."""
        saving, comparing, sides = [], [], []
        for state in self.in_order:
            if partitions := {part.partition for part, holder in self._needed.items() if holder is state}:
                report = next(report for report in self.inventory.snapshot.servers if report.name == state.server)
                sides.append(side := SideTable(report, name_of(state), state.table_name))
                saving += [*side.creation(), *map(side.saving, sorted(filter(None, partitions)))]
                comparing += [_system("SYNC", state, name_of), side.comparison()]
        return [*saving, *self._restoring(name_of, {}), *comparing], sides

    def _restoring(self, name_of: Naming, attached: dict[Part, ServerState]) -> list[Step]:
        first, *others = self.in_order
        if not self.exists:
            attached = attached | dict.fromkeys(self._parts(first), first)
        steps = [step for part, state in attached.items() for step in self._freeing(part.directory, state, name_of)]
        for group in ([first], others):
            steps += (_system(verb, state, name_of) for verb in ("RESTART", "RESTORE") for state in group)
        return steps

    def _freeing(self, name: str, state: ServerState, name_of: Naming) -> Iterator[Step]:
        """An older directory with a part's name would be attached in its place."""
        taken = self.inventory.of(state).detached or {}
        if name in taken:
            names = (f"ignored_{name}_try{number}" for number in count(1))
            free = next(candidate for candidate in names if candidate not in taken)
            yield renaming(name_of(state), sql_name(state.table_name), name, free)

    def comparison(self, name_of: Naming) -> str:
        """Return what differs between the replicas, or ""."""
        if len(set(map(_rows, self.states))) == 1:
            return ""
        counts = (f"{counted(_rows(state), 'row')} on {name_of(state)}" for state in self.in_order)
        return f"{'.'.join(self.states[0].table_name)} has {listed(counts, 5)}."

    def as_table(self) -> Table:
        """Return a table without znodes, for a rehearsal."""
        replicas = [
            Replica(state.replica, f"{self.path}/replicas/{state.replica}", state.table_name, False, server=state)
            for state in self.states
        ]
        return Table(self.path, self.inventory.snapshot, replicas)

    def _parts(self, state: ServerState) -> tuple[Part, ...]:
        return self.inventory.of(state).active

    @cached_property
    def _newest(self) -> list[Part]:
        return newest(part for state in self.states for part in self._parts(state))

    def _lacking(self, parts: tuple[Part, ...]) -> list[Part]:
        rows = Rows(parts)
        return [part for part in self._newest if (part.rows or part.sources) and not rows.has(part)]

    def _replaced(self, state: ServerState, needed: list[Part]) -> list[Part]:
        return list(filter(Rows(needed).has, self._parts(state)))

    @cached_property
    def _needed(self) -> dict[Part, ServerState]:
        """The parts whose rows the table will lack after the restore, each with the replica that has it."""
        present = self._parts(self.in_order[0])
        if self.exists:
            holdings = map(self.inventory.holdings.__getitem__, self.inventory.groups[self.inventory.path(self.path)])
            present = tuple(part for holding in holdings if holding.is_member for part in holding.active)
        holders = {part: state for state in self.states for part in self._parts(state)}
        return {part: holders[part] for part in sorted(self._lacking(present), key=lambda part: part.directory)}


def restore_values(plans: Iterable[tuple[list[Step], TableRestore]], gate: Gate, name_of: Naming) -> dict[str, Any]:
    """Return the values of one remedy for several restores, each with the steps that come before it.

    `restore` has the tables for which the gate accepts a plan, and `restore_and_compare` the others.
    """
    proven, doubtful, unknown, sides = [], [], [], []
    for before, restore in plans:
        candidates = ([*before, *steps] for steps in _candidates(restore, name_of))
        if safe := next((steps for steps in candidates if not gate.review(steps, restore.path).risk), None):
            proven += safe
        else:
            steps, own = restore.fallback(name_of)
            sides += own
            if own:
                doubtful += before + steps
            else:  # no rows are in doubt, and the gate states what is unknown
                unknown += before + steps
    insertions = " ".join(dict.fromkeys(side.insertion for side in sides))
    return {"restore": proven or unknown or None, "restore_and_compare": doubtful or None, "insertion": insertions}


def _candidates(restore: TableRestore, name_of: Naming) -> Iterator[list[Step]]:
    """If a lagging replica was restored first, it can be easier to begin again with the one that has all rows."""
    yield restore.steps(name_of)
    table = restore.inventory.tables.get(restore.inventory.path(restore.path))
    if restore.exists and table and table.is_complete and all(replica.server for replica in table.replicas):
        members = [replica.server for replica in table.replicas if replica.server]
        everywhere = replace(restore, states=[*restore.states, *members], exists=False)
        yield [*dropping_znodes(table, name_of), *everywhere.steps(name_of)]


def _system(verb: str, state: ServerState, name_of: Naming) -> Step:
    return Step(Action.SQL, name_of(state), value=f"SYSTEM {verb} REPLICA {sql_name(state.table_name)}")


def _rows(state: ServerState) -> int:
    return sum(row["rows"] for row in state.active_parts.values())
