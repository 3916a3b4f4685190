"""The Merge engine: the rows of all tables whose names match a pattern (StorageMerge.cpp)."""

from __future__ import annotations

from collections.abc import Sequence

import pyarrow as pa
import pyarrow.compute as pc

from replica.api.commands import CreateSpecialTable
from replica.api.errors import error_class
from replica.expression.conversion import converted
from replica.expression.defaults import with_columns
from replica.runtime.environment import Snapshot
from replica.schema import TableSchema
from replica.state.special import Name, Neighbours, SpecialTable


def merged_tables(merge: CreateSpecialTable, names: Sequence[Name]) -> list[Name]:
    """Return those of the names that a Merge table reads. Raises CANNOT_COMPILE_REGEXP."""
    arguments = merge.arguments
    databases = {arguments.get("database")}
    if "databases" in arguments:
        databases = {*_matching(arguments["databases"], [database for database, _ in names])}
    tables = _matching(arguments["tables"], [table for _, table in names])
    return [each for each in names if each[0] in databases and each[1] in tables and each != merge.name]


def _matching(pattern: str, texts: list[str]) -> set[str]:
    values = pa.array([*texts, ""])  # Arrow does not check the pattern without a value
    try:
        return set(values.filter(pc.match_substring_regex(values, pattern)).to_pylist())  # RE2, as in ClickHouse
    except pa.ArrowInvalid as problem:
        raise error_class(427, "CANNOT_COMPILE_REGEXP")(f"{problem}. Use the syntax of RE2") from None


class MergeTable(SpecialTable):
    async def read(self, others: Neighbours) -> pa.Table:
        found = await others.snapshots(merged_tables(self.definition, others.names()))
        return await self.workers.run(
            "scan", lambda: pa.concat_tables([self.rows(), *map(self._own, found.values())])
        )

    def _own(self, table: Snapshot) -> pa.Table:
        """Convert the columns that the table has, and give the others their defaults."""
        stored = self.schema.stored
        shared = tuple(name for name in stored.names if name in table.schema)
        rows = with_columns(table.rows, table.schema, shared).select(shared)
        old = TableSchema(tuple(map(table.schema.column, shared)))
        return converted(rows, old, TableSchema(self.schema.columns), stored.names)
