"""A duplicate response names the committed part that holds the rows.

Otherwise the client would stop retrying although its rows are not stored.
"""

from __future__ import annotations

from clickhouse_sim.simulation.model.places import TableTransaction, entry_of
from clickhouse_sim.simulation.properties.broken import INVARIANTS, PropertyBroken
from coordinator.core.tree import NodeCreated
from replica.api.commands import BlockOutcome, InsertStatus, PartOutcome

NAME = INVARIANTS.add("a duplicate has an original")


class DuplicatesHaveOriginals:
    """`answered` receives the outcomes that clients get."""

    def __init__(self) -> None:
        self._committed: set[str] = set()

    def follow(self, transaction: TableTransaction) -> None:
        for change in transaction.changes:
            match change:
                case ["log", _], NodeCreated(data=data):
                    entry = entry_of(data)
                    if entry is not None:
                        self._committed.update(map(str, entry.virtual_parts))

    def answered(self, outcome: BlockOutcome) -> None:
        for part in outcome.parts:
            self._check(part)

    def _check(self, part: PartOutcome) -> None:
        originals = [name for name in part.duplicate_of.split(", ") if name]
        if unknown := [name for name in originals if name not in self._committed]:
            raise PropertyBroken(
                NAME, f"a block was reported as a duplicate of {unknown[0]}, which was never committed"
            )
        if part.status is InsertStatus.DUPLICATE and not originals:
            raise PropertyBroken(
                NAME, f"a duplicate in partition {part.partition_id} was reported without its original part"
            )
