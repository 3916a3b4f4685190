"""Describe the copies of a table that do not replicate to each other. See unshared_tables.py for the check."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass

from clickhouse_sim.inspector.model.copies import Copy, ShardTable
from clickhouse_sim.inspector.model.hosts import macros
from clickhouse_sim.inspector.sources.discovery import TableName
from replica.protocol.plurals import counted, listed

Group = list[Copy]
"""Copies that replicate to each other, or one non-replicated copy."""


@dataclass(frozen=True, slots=True)
class Split:
    """The copies of one shard's table, grouped by the znodes that they share.

    For example, r1 and r2 replicate the table at one path, and r3 has a non-replicated table of that name. Then
    `kept` is [r1, r2], `others` is [[r3]], and `leaving` is empty. A copy with a `status` is replicated.
    """

    shard: ShardTable
    kept: Group  # the group that the others should join
    others: list[Group]
    leaving: list[Group]  # those of `others` that use another Keeper
    hosts: Mapping[str, str]  # what to call each server

    def evidence(self, partitions: set[str]) -> str:
        """Return the text of the finding. The rows are known to differ in `partitions`."""
        hosts = listed(sorted(map(self._host, self.shard.copies)))
        states = listed(map(self._state, (self.kept, *self.others)))
        sentences = [
            f"{hosts} {self.shard.reason}, but do not replicate the table to each other: {states}.",
            *self._about_rows(partitions),
            *self._about_history(),
            *self._about_paths(),
        ]
        if readers := {reader.name for reader in self.shard.readers}:
            sentences.append(f"The result of {listed_tables(readers)} can depend on the replica.")
        return " ".join(sentences)

    def _state(self, group: Group) -> str:
        """Return a clause such as "r1 and r2 have it at /tables/t with 3 rows"."""
        copy = group[0]
        state = f"at {copy.path}" if copy.status else "as a non-replicated table"
        if group in self.leaving:
            state += " in another Keeper"
        if "parts" in copy.report.rows and (copy.status or copy.row):
            state += f" with {counted(copy.rows, 'row')}"
        verb = "has" if len(group) == 1 else "have"
        return f"{listed(map(self._host, group))} {verb} it {state}"

    def _about_rows(self, partitions: set[str]) -> Iterator[str]:
        if partitions:
            yield f"The rows differ in partition {listed(sorted(partitions))}."
        elif not any(copy.status or copy.row for copy in self.shard.copies):
            yield "This snapshot does not record its engine or rows, so check the live cluster again."

    def _about_history(self) -> Iterator[str]:
        """Yield the sign of another Keeper or of an interrupted repair, if there is one."""
        if self.leaving:
            names = listed(self._host(copy) for group in self.leaving for copy in group)
            yield f"It is writable on {names}, without a session in the znodes of {self._host(self.kept[0])}."
        elif self.kept[0].status and not self.others[-1][0].status:
            yield "A conversion to a replicated engine was not finished."

    def _about_paths(self) -> Iterator[str]:
        """Yield the macro that can give each server another path, if there is one."""
        copies = self.shard.copies
        shard_macros = {macros(copy.report).get("shard") for copy in copies} - {None}
        if len(shard_macros) > 1:
            yield f"Their shard macros differ: {listed(sorted(map(str, shard_macros)))}."
        elif any(copy.definition and "{uuid}" in copy.definition.path for copy in copies) and not self.leaving:
            yield "The path has {uuid}, which is equal only if the table is created ON CLUSTER."

    def _host(self, copy: Copy) -> str:
        return self.hosts[copy.report.name]


def listed_tables(names: set[TableName]) -> str:
    return listed(map(".".join, sorted(names)))
