"""A dictionary: a snapshot of a query over local tables (ExternalLoader.cpp, ClickHouseDictionarySource.cpp)."""

from __future__ import annotations

import logging
from functools import partial

import pyarrow as pa

from replica.api.errors import ClickHouseError, NotImplementedInModel, SupportIsDisabled, UnknownIdentifier
from replica.protocol.quoting import backquote, string_literal
from replica.runtime.environment import OtherTables
from replica.schema import TableSchema, conform
from replica.state.special import Neighbours, SpecialTable

log = logging.getLogger(__name__)


class Dictionary(SpecialTable):
    """`arguments` has the source's `query` or a `refusal`, its `invalidate_query`, `layout` and `lifetime_max`.

    ClickHouse reloads in the background. Here the first read after the lifetime does, and it too keeps the old rows
    if that fails.
    """

    loaded_at: float | None = None
    error: ClickHouseError | None = None
    _checked_at = 0.0
    _version: pa.Table | None = None

    async def read(self, others: Neighbours) -> pa.Table:
        arguments, now = self.definition.arguments, self.server.environment.clock.now()
        if self.loaded_at is None or arguments["layout"].endswith(("direct", "cache")):
            await self.reload(others)
        elif 0 < int(arguments["lifetime_max"]) <= now - self._checked_at:
            self._checked_at = now
            try:
                await self.reload(others, if_modified=True)
            except ClickHouseError as problem:
                log.warning("dictionary %s keeps its old rows: %s", self.full_name, problem)
        return self.rows()

    async def reload(self, others: Neighbours, *, if_modified: bool = False) -> None:
        arguments, now = self.definition.arguments, self.server.environment.clock.now()
        try:
            if refusal := arguments.get("refusal"):
                raise NotImplementedInModel(f"Dictionary {self.full_name} cannot be loaded: {refusal}")
            tables = await others.snapshots(list(self.definition.joined))
            version, rows = await self.workers.run("scan", partial(self._loaded, tables))
        except ClickHouseError as problem:
            self.error = problem
            raise
        self.error = None
        is_unmodified = if_modified and version is not None and version == self._version
        if not is_unmodified and now >= (self.loaded_at or 0):  # a concurrent load may have begun later
            self._blocks, self._version, self.loaded_at, self._checked_at = [rows], version, now, now

    def _loaded(self, tables: OtherTables) -> tuple[pa.Table | None, pa.Table]:
        """Return the result of the invalidate query, and the rows. Columns match by name, or else by position."""
        arguments, columns = self.definition.arguments, self.schema.columns
        if not (query := arguments.get("query")):
            return None, self.rows()
        check = arguments.get("invalidate_query")
        version = self._select(check, TableSchema(columns[:1]), tables) if check else None

        def cast(values: list[str], source: str) -> pa.Table:
            casts = (
                f"CAST({value}, {string_literal(each.type.text)}) AS {backquote(each.name)}"
                for value, each in zip(values, columns, strict=True)
            )
            return conform(
                self._select(f"SELECT {', '.join(casts)} FROM ({source})", self.schema, tables), self.schema
            )

        try:
            return version, cast([backquote(each.name) for each in columns], query)
        except UnknownIdentifier:
            positions = [f"__row.{at + 1}" for at in range(len(columns))]
            return version, cast(positions, f"SELECT tuple(*) AS __row FROM ({query})")

    def _select(self, select: str, target: TableSchema, tables: OtherTables) -> pa.Table:
        if (engine := self.server.environment.query_engine) is None:
            raise SupportIsDisabled("This server has no query engine, which dictionaries require")
        no_rows = self.schema.arrow_schema.empty_table()
        return engine.select(select, self.definition.name, no_rows, self.schema, target, tables)
