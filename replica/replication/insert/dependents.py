"""The tables that an insert reaches through materialized views, and the views on the way to each.

ClickHouse: InsertDependenciesBuilder.cpp. A target's rows are computed from the inserted block, never from what
another table stored. They can therefore be recomputed without the rows of a duplicate token.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field

import pyarrow as pa

from replica.api.commands import BlockOutcome
from replica.api.errors import ClickHouseError
from replica.definition.expression.constraints import rows_to_store
from replica.definition.expression.engine_evaluator import BLOCK, Lookups
from replica.definition.expression.settings import Settings
from replica.definition.metadata.table_structure import TableStructure
from replica.replication.state.memory import MemoryTable
from replica.replication.state.stored_table import StoredTable
from replica.schema import TableSchema, conform
from replica.storage.runtime.environment import OtherTables, QueryEngine, Workers


def lookups_in(engine: QueryEngine, others: OtherTables) -> Lookups:
    """Return the evaluator of defaults that read the dictionaries and Join tables among `others`."""

    def run(select: str, rows: pa.Table, schema: TableSchema, results: TableSchema, settings: Settings) -> pa.Table:
        return conform(engine.select(select, ("default", BLOCK), rows, schema, results, others, settings), results)

    return run


@dataclass(frozen=True, slots=True)
class Passage:
    """One view in a chain: maps complete rows of its source to complete rows of its target.

    With `through_alias`, the view writes to an Alias of the target. Its output is then treated as a new block, whose
    rows cannot be traced back to the source. `others` holds the joined tables as they were when the block arrived.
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
    view_id: str = ""  # stands for the view in block ids, if its name does not

    def rows(self, rows: pa.Table) -> pa.Table:
        """Run the view. Raises ClickHouseError, naming the view, if the SELECT fails or a value does not fit."""
        if not rows.num_rows:
            return self.target_schema.stored.arrow_schema.empty_table()
        try:
            selected = self.engine.select(
                self.select, self.source, rows, self.source_schema, self.target_schema, self.others, self.settings
            )
            # A recreated target may have fewer columns. Omit the extra ones, unless none would remain.
            kept = [name for name in selected.column_names if name in self.target_schema] or selected.column_names
            return rows_to_store(
                conform(selected.select(kept), self.target_schema),
                self.target_schema,
                self.settings,
                lookups_in(self.engine, self.others),
            )
        except ClickHouseError as problem:
            raise type(problem)(f"{problem.message}: while pushing to view {self.view}") from problem


@dataclass(frozen=True, slots=True)
class Sharded:
    """A Distributed table as a view's target. See `DistributedSink.insert`."""

    full_name: str
    workers: Workers
    insert: Callable[[int, pa.Table], Awaitable[BlockOutcome]]


@dataclass(frozen=True, slots=True)
class Dependent:
    """The target of the last view in a chain."""

    state: StoredTable | MemoryTable | Sharded
    passages: tuple[Passage, ...]
    structure: TableStructure | None = None  # of a stored table; matches the passages even after an ALTER

    @property
    def views(self) -> tuple[str, ...]:
        return tuple(passage.view for passage in self.passages)


@dataclass(frozen=True, slots=True)
class Route:
    """The view targets that a block reaches after its table, in order.

    If the INSERT names a view, the table is that view's target and `source_id` is the view's UUID.
    """

    dependents: tuple[Dependent, ...] = ()
    source_id: str = "empty"
    lookups: Lookups | None = None  # for the defaults of the table itself
    structure: TableStructure | None = None  # of the table itself, if an ALTER can precede the write

    @property
    def stored_targets(self) -> list[StoredTable]:
        return [each.state for each in self.dependents if isinstance(each.state, StoredTable)]


DIRECT = Route()
