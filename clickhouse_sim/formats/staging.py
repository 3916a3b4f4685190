"""A temporary table through which the SQL engine parses the data of an INSERT."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, field

import pyarrow as pa

from clickhouse_sim.formats.values import refuse_table_reads
from replica.api.errors import MemoryLimitExceeded
from replica.definition.expression.engine_evaluator import without_lookup
from replica.definition.sql_engine.engine import connect
from replica.definition.sql_engine.port import Connection
from replica.definition.sql_engine.rows import assignments, create_table, select_rows, stream_rows
from replica.definition.sql_engine.syntax import children, parse, settings_of, to_sql
from replica.protocol.quoting import backquote, string_literal
from replica.schema import Column, TableSchema
from replica.schema.types.strings import EnumType

TABLE = "_inserted"

# A Memory table joins chunks up to max_block_size rows. With these settings it keeps those of the parser, in order.
_UNJOINED = {
    "max_block_size": "1",
    "use_strict_insert_block_limits": "0",
    "max_insert_threads": "1",
    "input_format_parquet_preserve_order": "1",
    "async_insert": "0",
}
WHOLE_RESULT = {
    "max_threads": "1",
    "additional_result_filter": "",
    "max_columns_to_read": "0",
    **dict.fromkeys(("limit", "offset", "max_result_rows", "max_result_bytes"), "0"),
    **dict.fromkeys(("max_rows_to_read", "max_bytes_to_read", "output_format_arrow_record_batch_size"), "0"),
}
"""Overrides of the client's settings that would cut or reorder the parsed rows."""


@dataclass(frozen=True)
class SchemaWithLookups(TableSchema):
    """A table whose defaults read dictionaries. `connect` opens a session in which those are current."""

    connect: Callable[[], AbstractContextManager[Connection]] = field(kw_only=True)


def connect_for(table: TableSchema) -> AbstractContextManager[Connection]:
    """Open a session that can compute the defaults of a table."""
    return table.connect() if isinstance(table, SchemaWithLookups) else connect()


@dataclass(slots=True)
class Staging:
    """Parses on one connection, under its settings. Methods raise the engine's errors."""

    connection: Connection
    compress: bool = False
    _exists: bool = False

    def parse(
        self,
        data: Iterable[bytes | memoryview],
        format: str,
        listed: TableSchema,
        table: TableSchema | None = None,
        settings: Mapping[str, str] | None = None,
    ) -> pa.Table:
        """Load the data and return its rows."""
        self.load(data, format, listed, table, settings)
        return self.rows(listed)

    def load(
        self,
        data: Iterable[bytes | memoryview],
        format: str,
        listed: TableSchema,
        table: TableSchema | None = None,
        settings: Mapping[str, str] | None = None,
    ) -> None:
        """Replace `TABLE` with the data. `settings` apply to this call only."""
        if isinstance(table, SchemaWithLookups) and format.lower() == "values":
            data = [text := b"".join(data)]
            refuse_table_reads(text)  # this session also sees the mirror's other tables, which may be stale
        self._create(listed, table)
        changed = assignments({**(settings or {}), **_UNJOINED})
        with _advising():
            self.connection.load(f"INSERT INTO {TABLE} ({_names(listed)}) SETTINGS {changed}", format, data)

    def select(self, select: str, listed: TableSchema, table: TableSchema | None = None, block_rows: int = 0) -> None:
        """Replace `TABLE` with the result of a SELECT, cast by position as an INSERT casts it.

        With `block_rows`, the session's max_block_size, `chunks` are those of the SELECT, however small.
        """
        settings = "max_insert_threads = 1, async_insert = 0"
        if block_rows:
            settings, select = f"{settings}, max_block_size = 1", f"({_with_block_size(select, block_rows)})"
        # A DateTime column keeps the time zone that was in effect at its creation, and casts use that zone.
        self._create(listed, table, ", session_timezone = ''")
        with _advising():
            self.connection.query(f"INSERT INTO {TABLE} ({_names(listed)}) SETTINGS {settings} {select}")

    def _create(self, listed: TableSchema, table: TableSchema | None, settings: str = "") -> None:
        """Omitted values get their defaults, which may read other columns of `table`."""
        definitions = [definition_of(column, "DEFAULT") for column in listed.columns]
        if table is not None and any(column.default for column in listed.columns):
            others = (without_lookup(each) for each in table.columns if each.name not in listed)
            definitions += [definition_of(each, each.default_kind) for each in others]
        if self._exists:
            self.connection.query(f"DROP TEMPORARY TABLE IF EXISTS {TABLE}")
        self._exists = True
        create_table(
            self.connection,
            TABLE,
            ", ".join(definitions),
            f"Memory SETTINGS compress = {int(self.compress)}{settings}",
        )

    def rows(self, listed: TableSchema) -> pa.Table:
        """Return the content of `TABLE`, conformed."""
        with _advising():
            return select_rows(self.connection, _select(listed), listed)

    def largest_chunk_bytes(self, listed: TableSchema) -> int:
        """Return the size in the Native format of the largest of `chunks`."""
        sql = f"SELECT max(blockSerializedSize({_names(listed)})) FROM {TABLE} SETTINGS {assignments(WHOLE_RESULT)}"
        with _advising():
            return int.from_bytes(self.connection.query(sql, "RowBinary").data, "little")

    def chunks(self, listed: TableSchema) -> Iterator[pa.RecordBatch]:
        """Yield the same rows in the chunks in which they were inserted."""
        with _advising():
            for rows in stream_rows(self.connection, _select(listed), listed):
                yield from rows.to_batches()


@contextmanager
def _advising() -> Iterator[None]:
    """Add the remedy to the engine's own memory error."""
    try:
        yield
    except MemoryLimitExceeded as error:
        from replica.storage.runtime.insert_memory import advice  # it imports the server's settings, which is slow

        remedy = advice("settings max_insert_memory_mib and sql_engine_max_memory_mib")
        raise MemoryLimitExceeded(f"{error.message}. {remedy}") from None


def _with_block_size(select: str, rows: int) -> str:
    """Keep the INSERT's own max_block_size from each branch of a query. Subqueries inherit that of their branch."""
    tree = parse(select)
    branches = [tree]
    for branch in branches:  # grows with nested unions
        branches += children(branch, "list_of_selects")
        if branch["type"] == "SelectQuery" and "max_block_size" not in settings_of(branch.get("settings")):
            changes = branch.setdefault("settings", {"type": "SetQuery"}).setdefault("changes", [])
            changes.append({"name": "max_block_size", "value": {"field_type": "UInt64", "value": rows}})
    return to_sql(tree)


def _select(listed: TableSchema) -> str:
    return f"SELECT {_names(listed)} FROM {TABLE} SETTINGS {assignments(WHOLE_RESULT)}"


def _names(schema: TableSchema) -> str:
    return ", ".join(map(backquote, schema.names))


def definition_of(column: Column, kind: str) -> str:
    """Return a column for a parser, with a default of this kind if an omitted value needs one."""
    default = _enum_default(column) if column.default is None else f" {kind} {column.default}"
    return f"{backquote(column.name)} {column.type}{default}"


def _enum_default(column: Column) -> str:
    """The parsers write 0 for an omitted Enum, even if no element is 0 or ''."""
    enum = column.type
    if isinstance(enum, EnumType) and not enum.nullable and all(map(all, enum.members)):
        return f" DEFAULT {string_literal(enum.members[0][0])}"
    return ""
