"""The row model of a table whose merges change rows: each part follows from its sources and its log entry's time."""

from __future__ import annotations

from collections.abc import Iterable

from clickhouse_sim.simulation.model.merging_tables import MATERIALIZE_TTL, combined, unexpired
from clickhouse_sim.simulation.model.mutation_statements import Row
from clickhouse_sim.simulation.properties.broken import INVARIANTS
from clickhouse_sim.simulation.properties.mutations.row_model import AS_MODELLED, PART_MUTATED, Block, RowModel
from replica.api.commands import MergingMode
from replica.protocol.log_entry import EntryType, LogEntry, MergeType
from replica.protocol.part_name import PartName

NAME = INVARIANTS.add("a part follows from its sources and its log entry")

COMBINED = "a merge combined rows"
EXPIRED = "rows expired"
TTL_MERGE = "a TTL merge was assigned"
EMPTIED = "a part became empty"


class MergingModel(RowModel):
    def __init__(self, mode: MergingMode) -> None:
        super().__init__()
        self._mode = mode
        self._rows: dict[PartName, list[Row]] = {}
        self.sometimes |= dict.fromkeys((COMBINED, EXPIRED, TTL_MERGE, EMPTIED), 0)

    def add_block(self, part: PartName, rows: list[Row]) -> Block:
        self._rows[part] = rows
        return super().add_block(part, rows)

    def assign(self, part: PartName, entry: LogEntry) -> None:
        super().assign(part, entry)
        rows = [row for source in entry.source_parts for row in self._rows[source]]
        if entry.type is EntryType.MERGE_PARTS:
            result, applies_ttl = combined(self._mode, [self._rows[each] for each in entry.source_parts]), True
            self.sometimes[COMBINED] += len(result) < len(rows)
            self.sometimes[TTL_MERGE] += entry.merge_type is not MergeType.REGULAR
        else:
            result, applies_ttl = self._mutated(rows, entry.source_parts[0], part)
        self._rows[part] = unexpired(result, entry.create_time) if applies_ttl else result
        self.sometimes[EXPIRED] += self._rows[part] != result
        self.sometimes[EMPTIED] += bool(rows and not self._rows[part])

    def _mutated(self, rows: list[Row], source: PartName, part: PartName) -> tuple[list[Row], bool]:
        """Return the rows, and whether one of the mutations applies TTL."""
        statements = self._statements_between(source, part)
        for statement in statements:
            rows = list(filter(None, map(statement.apply, rows)))
        return rows, any(statement.sql == MATERIALIZE_TTL for statement in statements)

    def check_part(self, replica: str, part: PartName, rows: list[Row]) -> None:
        self.sometimes[PART_MUTATED] += bool(part.mutation)
        self._compare(NAME, f"part {part} on {replica}", _without_m(rows), _without_m(self._rows[part]))

    def check_table(self, replica: str, parts: Iterable[PartName], rows: list[Row]) -> None:
        expected = [row for part in parts for row in self._rows[part]]
        self._compare(AS_MODELLED, replica, _without_m(rows), _without_m(expected))


def _without_m(rows: list[Row]) -> list[Row]:
    """A merge that sums `x` does not recompute `m`."""
    return [row._replace(m=None) for row in rows]
