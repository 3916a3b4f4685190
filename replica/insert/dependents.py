"""The tables that an insert reaches through materialized views, and what its rows go through on the way.

ClickHouse: InsertDependenciesBuilder.cpp. A target never sees what another table has stored: what goes into it is
made of the inserted block, so that it can be made again without the rows of a token that is known already.
"""

from __future__ import annotations

from dataclasses import dataclass, field

import pyarrow as pa

from replica.api.errors import ClickHouseError
from replica.expression import rows_to_store
from replica.metadata.table_structure import TableStructure
from replica.runtime.environment import OtherTables, QueryEngine, select_extras
from replica.schema import TableSchema, conform
from replica.state.memory import MemoryTable
from replica.state.stored_table import StoredTable


@dataclass(frozen=True, slots=True)
class Passage:
    """One view on the way: from whole rows of its source to whole rows of its target.

    `through_alias`: the view writes into an Alias of the target. What comes out there counts as a block of its own,
    whose rows cannot be followed back. `others` are the joined tables as they were when the block arrived.
    """

    engine: QueryEngine
    view: str
    select: str
    source: tuple[str, str]
    source_schema: TableSchema
    target_schema: TableSchema
    through_alias: bool = False
    others: OtherTables = field(default_factory=dict)
    settings: tuple[tuple[str, str], ...] = ()

    def rows(self, rows: pa.Table) -> pa.Table:
        """Raises the ClickHouseError of the SELECT or of a value that does not fit, naming the view."""
        if not rows.num_rows:
            return self.target_schema.stored.arrow_schema.empty_table()
        try:
            extras = select_extras(self.others, self.settings)
            selected = self.engine.select(
                self.select, self.source, rows, self.source_schema, self.target_schema, **extras
            )
            # A target that was recreated may have fewer columns: the others are left out, if any remains.
            kept = [name for name in selected.column_names if name in self.target_schema] or selected.column_names
            return rows_to_store(conform(selected.select(kept), self.target_schema), self.target_schema)
        except ClickHouseError as problem:
            raise type(problem)(f"{problem.message}: while pushing to view {self.view}") from problem


@dataclass(frozen=True, slots=True)
class Dependent:
    """The target of the last view of a chain."""

    state: StoredTable | MemoryTable
    passages: tuple[Passage, ...]
    structure: TableStructure | None = None  # a stored table's, which the passages fit even after an ALTER

    @property
    def views(self) -> tuple[str, ...]:
        return tuple(passage.view for passage in self.passages)


@dataclass(frozen=True, slots=True)
class Route:
    """What follows when a block goes into a table: the targets behind views, in order.

    `source_id` is the UUID of the view when the INSERT names a view, whose target the table then is.
    """

    dependents: tuple[Dependent, ...] = ()
    source_id: str = "empty"

    @property
    def stored_targets(self) -> list[StoredTable]:
        return [each.state for each in self.dependents if isinstance(each.state, StoredTable)]


DIRECT = Route()
