"""A dictionary: a snapshot of a query over local tables (ExternalLoader.cpp, ClickHouseDictionarySource.cpp)."""

from __future__ import annotations

import logging
from contextlib import suppress
from functools import partial

import pyarrow as pa

from replica.api.errors import (
    ClickHouseError,
    OnlyDeclared,
    SupportIsDisabled,
    UnknownIdentifier,
    error_class,
)
from replica.definition.sql_engine.engine import connect
from replica.definition.sql_engine.guard import is_lookup
from replica.definition.sql_engine.row_binary import encoded_rows
from replica.definition.sql_engine.syntax import children, parse, string_of, walk
from replica.protocol.quoting import backquote, string_literal
from replica.replication.state.special import Neighbours, SpecialTable
from replica.schema import Column, TableSchema, conform
from replica.storage.runtime.environment import OtherTables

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

    @property
    def is_direct(self) -> bool:
        """True if every use reads the source."""
        return self.definition.arguments["layout"].endswith(("direct", "cache"))

    async def read(self, others: Neighbours) -> pa.Table:
        arguments, now = self.definition.arguments, self.server.environment.clock.now()
        if self.loaded_at is None or self.is_direct:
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
                raise OnlyDeclared(f"Dictionary {self.full_name} cannot be loaded: {refusal}")
            tables = await others.snapshots(list(self.definition.joined))
            version, rows = await self.workers.run("scan", partial(self._loaded, tables))
        except ClickHouseError as problem:
            self.error = problem
            raise
        self.error = None
        is_unmodified = if_modified and version is not None and version == self._version
        if not is_unmodified and now >= (self.loaded_at or 0):  # a concurrent load may have begun later
            self._blocks, self._version, self.loaded_at, self._checked_at = [rows], version, now, now

    def take_over(self, old: Dictionary) -> None:
        """Continue with what the dictionary had loaded before a RENAME or EXCHANGE."""
        self._blocks, self._version, self.error = old._blocks, old._version, old.error
        self.loaded_at, self._checked_at = old.loaded_at, old._checked_at

    def is_folded_in(self, select: str) -> bool:
        """Return True if a SELECT with qualified names looks up this dictionary by constants. Blocks."""
        return any(
            (string_of(arguments[0]) or arguments[0].get("name")) == self.full_name
            and not any(node["type"] == "Identifier" for each in arguments[1:] for node in walk(each))
            for call in filter(is_lookup, walk(parse(select)))
            if (arguments := children(call, "arguments"))
        )

    def element_count(self) -> int:
        """Return the number of keys, or of ranges. Blocks."""
        rows, arguments = self.rows(), self.definition.arguments
        if "range" in arguments["layout"] or not rows.num_rows:
            return int(rows.num_rows)
        keys = rows.select(range(int(arguments["keys"])))
        with connect() as connection:
            return len(encoded_rows(connection, keys, self.schema).unique())

    def _loaded(self, tables: OtherTables) -> tuple[pa.Table | None, pa.Table]:
        """Return the result of the invalidate query, and the rows. Columns match by name, or else by position."""
        arguments, columns = self.definition.arguments, self.schema.columns
        if not (query := arguments.get("query")):
            return None, self.rows()
        check = arguments.get("invalidate_query")
        version = self._select(check, TableSchema(columns[:1]), tables) if check else None

        # The engine resolves an identifier that the source lacks to an outer alias, so these avoid the real names.
        numbered = TableSchema(tuple(Column(f"__value{at}", each.type) for at, each in enumerate(columns)))

        def cast(values: str, source: str) -> pa.Table:
            types = string_literal(f"Tuple({', '.join(each.type.text for each in columns)})")
            row = f"SELECT CAST(tuple({values}), {types}) AS __row FROM ({source})"
            elements = ", ".join(f"__row.{at} AS {name}" for at, name in enumerate(numbered.names, start=1))
            rows = self._select(f"SELECT {elements} FROM ({row})", numbered, tables)
            return conform(rows.rename_columns([each.name for each in columns]), self.schema)

        with suppress(UnknownIdentifier):  # if it is in the source's own query, the next attempt raises it again
            return version, cast(", ".join(backquote(each.name) for each in columns), query)
        try:
            return version, cast("*", query)
        except ClickHouseError as problem:
            if "same number of elements" not in problem.message:
                raise
            raise error_class(20, "NUMBER_OF_COLUMNS_DOESNT_MATCH")(
                f"The QUERY of dictionary {self.full_name} must return {len(columns)} columns, by name or in order"
            ) from None

    def _select(self, select: str, target: TableSchema, tables: OtherTables) -> pa.Table:
        if (engine := self.server.environment.query_engine) is None:
            raise SupportIsDisabled("This server has no query engine, which dictionaries require")
        no_rows = self.schema.arrow_schema.empty_table()
        return engine.select(select, self.definition.name, no_rows, self.schema, target, tables)
