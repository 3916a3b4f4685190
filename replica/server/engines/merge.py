"""The Merge engine: the rows of all tables whose names match a pattern (StorageMerge.cpp)."""

from __future__ import annotations

import pyarrow as pa

from replica.definition.expression.conversion import converted
from replica.definition.expression.defaults import with_columns
from replica.definition.metadata.merge_patterns import merged_tables
from replica.replication.state.special import Neighbours, SpecialTable
from replica.schema import TableSchema
from replica.storage.runtime.environment import Snapshot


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
