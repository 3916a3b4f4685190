"""A temporary table through which the SQL engine parses the data of an INSERT."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

import pyarrow as pa

from replica.protocol.quoting import backquote
from replica.schema import Column, TableSchema
from replica.sql_engine.port import Connection
from replica.sql_engine.rows import create_table, select_unchecked

# The table keeps the parser's chunks, in order.
_UNJOINED = "min_insert_block_size_rows = 0, min_insert_block_size_bytes = 0"
_WHOLE_RESULT = (
    "max_threads = 1, limit = 0, offset = 0, max_result_rows = 0, max_result_bytes = 0, max_rows_to_read = 0, "
    "max_bytes_to_read = 0, additional_result_filter = '', output_format_arrow_record_batch_size = 0"
)


@dataclass(slots=True)
class Staging:
    """Parses on one connection, under its settings. With `joins`, the engine joins small chunks itself."""

    connection: Connection
    joins: bool = False
    _exists: bool = False

    def parse(
        self, data: Iterable[bytes | memoryview], format: str, listed: TableSchema, table: TableSchema | None = None
    ) -> pa.Table:
        """Return the listed columns, not yet conformed, with one Arrow chunk for each chunk of the parser.

        Omitted values get their defaults, which may read other columns of `table`. Raises the engine's errors.
        """
        definitions = [_definition(column, "DEFAULT") for column in listed.columns]
        if table is not None and any(column.default for column in listed.columns):
            definitions += [_definition(each, each.default_kind) for each in table.columns if each.name not in listed]
        if self._exists:
            self.connection.query("DROP TEMPORARY TABLE IF EXISTS _inserted")
        self._exists = True
        create_table(self.connection, "_inserted", ", ".join(definitions))
        names = ", ".join(map(backquote, listed.names))
        settings = "max_insert_threads = 1, async_insert = 0" + ("" if self.joins else f", {_UNJOINED}")
        self.connection.load(f"INSERT INTO _inserted ({names}) SETTINGS {settings}", format, data)
        return select_unchecked(self.connection, f"SELECT {names} FROM _inserted SETTINGS {_WHOLE_RESULT}", listed)


def _definition(column: Column, kind: str) -> str:
    default = "" if column.default is None else f" {kind} {column.default}"
    return f"{backquote(column.name)} {column.type}{default}"
