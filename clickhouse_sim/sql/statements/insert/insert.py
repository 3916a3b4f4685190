"""INSERT statements: the table, the columns, the settings and the source of the rows."""

from __future__ import annotations

import io
from collections.abc import Callable, Generator, Iterator
from dataclasses import dataclass, field, replace
from typing import BinaryIO

import pyarrow as pa

from clickhouse_sim.formats.insert_data import listed_columns, read_insert_data, read_native_blocks
from clickhouse_sim.formats.native.block import Block
from clickhouse_sim.sql.query.columns import matched_columns
from clickhouse_sim.sql.query.select import Query, query_of, result_of
from clickhouse_sim.sql.query.selected import selected_blocks
from clickhouse_sim.sql.query.sources.sources import GivenSource
from clickhouse_sim.sql.servers import Servers
from clickhouse_sim.sql.session.cancellation import Cancellation
from clickhouse_sim.sql.session.context import Context
from clickhouse_sim.sql.session.query_settings import INSERT_SETTINGS, engine_settings, insert_options, view_settings
from clickhouse_sim.sql.session.setting_rules import refuse_settings
from clickhouse_sim.sql.text.references import Reference, TableName, identifier
from replica.api.commands import (
    ColumnDefinition,
    InsertOptions,
    RowSource,
)
from replica.api.errors import BadArguments, NotImplementedInModel, SupportIsDisabled
from replica.definition.expression.engine_evaluator import looked_up
from replica.definition.metadata.releases import OWN_ASYNC_IDS, is_before
from replica.definition.sql_engine.engine import connect
from replica.definition.sql_engine.rows import describe
from replica.definition.sql_engine.syntax import Node, children, to_sql, walk
from replica.schema import TableSchema
from replica.schema.sizes import decoded_bytes
from replica.schema.table import refuse_duplicates
from replica.storage.runtime.insert_memory import Reservation

INPUT = TableName("_table_function", "input")
THROW_IF_ASYNC_VIEW_DEDUPLICATION = "throw_if_deduplication_in_dependent_materialized_views_enabled_with_async_insert"


@dataclass(frozen=True, slots=True)
class ClientBlocks:
    """The rows of a client that must first learn the columns. They are Native, whichever format the INSERT names.

    `request` receives the inserted columns, all columns of the table, and the memory in which to count a packet.
    """

    request: Callable[[TableSchema, TableSchema, Reservation], Iterator[Block]]


@dataclass(frozen=True, slots=True)
class FileBlocks:
    """The rows of `chsim insert`, which the client has parsed into blocks of the table's ordinary columns."""

    blocks: Iterator[pa.Table]


InsertData = BinaryIO | ClientBlocks | FileBlocks


@dataclass(frozen=True)
class _Insert:
    """Without `columns`, all ordinary columns are meant, or those of `matchers`, such as `* EXCEPT a`."""

    database: str
    table: str
    columns: tuple[str, ...]
    matchers: str = field(default="", kw_only=True)
    context: Context = field(default_factory=Context, kw_only=True, compare=False)

    def listed(self, schema: TableSchema) -> tuple[str, ...]:
        return matched_columns(self.matchers, schema) if self.matchers else self.columns


@dataclass(frozen=True)
class InsertFormat(_Insert):
    """INSERT … FORMAT. `data` is None if the rows come separately."""

    format: str
    options: InsertOptions
    data: str | None = None

    def blocks(
        self, schema: TableSchema, separate_data: InsertData, memory: Reservation | None = None
    ) -> Iterator[pa.Table]:
        """Parse the rows. Raises as `read_insert_data`."""
        context, listed = self.context, self.listed(schema)
        settings = engine_settings(context.effective_settings)
        source = separate_data if self.data is None else io.BytesIO(self.data.encode("utf-8", "surrogateescape"))
        if isinstance(source, FileBlocks):
            return source.blocks
        if isinstance(source, ClientBlocks):
            columns, memory = listed_columns(schema, listed, settings), memory or Reservation()
            return read_native_blocks(source.request(columns, schema, memory), schema, columns, settings, memory)
        return read_insert_data(
            source,
            self.format,
            schema,
            listed,
            settings,
            context.parameters,
            strict=context.profile.strict_input,
            warn=context.warn,
            memory=memory,
        )


class InsertValues(InsertFormat):
    """INSERT … VALUES."""

    def block(self, schema: TableSchema) -> pa.Table:
        """Return all inline rows as one table."""
        return pa.concat_tables(self.blocks(schema, io.BytesIO()))


@dataclass(frozen=True)
class InsertSelect(_Insert):
    """INSERT … SELECT. Columns are matched by position. `input` holds the data and columns of `input('…')`."""

    query: Query
    options: InsertOptions
    input: tuple[InsertFormat, TableSchema] | None = None


InsertStatement = InsertValues | InsertSelect | InsertFormat


def parse_insert(tree: Node, context: Context, data: str | None = None) -> InsertStatement:
    """Raises DuplicateColumn, NotImplementedInModel, SupportIsDisabled, and as `insert_options` and `query_of`."""
    if "table_function" in tree or "partition_by" in tree:
        raise NotImplementedInModel("INSERT INTO FUNCTION is not supported: insert into a table")
    options = options_in(context)
    listed = children(tree, "columns")
    matchers = "" if all(each["type"] == "Identifier" for each in listed) else ", ".join(map(to_sql, listed))
    columns = () if matchers else tuple(each["name"] for each in listed)
    refuse_duplicates(columns)
    head = (*context.table_of(tree), columns)
    if "select" in tree:
        options = replace(options, row_source=row_source(tree["select"]))
        structure = _take_input(tree)
        rows = InsertFormat(INPUT.database, INPUT.table, (), tree.get("format", ""), options, data, context=context)
        given = None if structure is None else (rows, structure)
        return InsertSelect(
            *head, query_of(tree["select"], context), options, given, matchers=matchers, context=context
        )
    _refuse_async_view_deduplication(options, context)
    kind = InsertValues if tree["format"].lower() == "values" else InsertFormat
    return kind(*head, tree["format"], options, data, matchers=matchers, context=context)


def options_in(context: Context) -> InsertOptions:
    """Return the options of an INSERT under these settings. Raises NotImplementedInModel, and as `insert_options`."""
    refuse_settings("INSERT", context.settings)
    options = insert_options(
        {name: text for name, text in context.effective_settings.items() if name in INSERT_SETTINGS}
    )
    if context.is_cloud:  # the storage is shared, so no insert waits for another replica
        options = replace(options, insert_quorum="0")
    if inherited := view_settings(context.changed_settings):
        options = replace(options, view_settings=inherited)
    if not context.is_on("throw_on_max_partitions_per_insert_block", default=True):
        options = replace(options, max_partitions_per_insert_block=0)
    return options


def _refuse_async_view_deduplication(options: InsertOptions, context: Context) -> None:
    """Old ClickHouse has this check (executeQuery.cpp). `compatibility` does not restore it in a current one."""
    if (
        is_before(context.profile.release, OWN_ASYNC_IDS)
        and options.async_insert
        and options.deduplicate_blocks_in_dependent_materialized_views
        and context.is_on(THROW_IF_ASYNC_VIEW_DEDUPLICATION, default=True)
    ):
        raise SupportIsDisabled(
            f"ClickHouse {context.profile.release} cannot deduplicate asynchronous inserts in materialized views: "
            "set async_insert or deduplicate_blocks_in_dependent_materialized_views to 0"
        )


def _take_input(tree: Node) -> TableSchema | None:
    """Replace `input('structure')` with the table `INPUT`, and return its columns."""
    for node in walk(tree):
        if (call := node.get("table_function", {})).get("name") == "input":
            if "format" not in tree or len(arguments := children(call, "arguments")) != 1:
                raise BadArguments("input needs a structure and a format, as in input('a UInt8') FORMAT CSV")
            Reference(INPUT, call, node, tree).replace(identifier(INPUT.database, INPUT.table))
            with connect() as connection:
                columns = describe(connection, f"SELECT * FROM null({to_sql(arguments[0])})")
            return TableSchema.from_definitions(ColumnDefinition(*each) for each in columns)
    return None


def row_source(select: Node) -> RowSource:
    """Only ORDER BY ALL makes a retry return the same rows in the same order (InterpreterInsertQuery.cpp)."""
    is_stable = [branch.get("order_by_all") for branch in children(select, "list_of_selects")] == [True]
    return RowSource.STABLE_SELECT if is_stable else RowSource.UNSTABLE_SELECT


def inserted_blocks(
    statement: InsertStatement,
    schema: TableSchema,
    servers: Servers,
    data: InsertData,
    cancellation: Cancellation,
    memory: Reservation | None = None,
) -> Generator[pa.Table]:
    """Yield the blocks of an INSERT, each of which is deduplicated by itself, and count them in `memory`."""
    memory = memory or Reservation()
    if not isinstance(statement, InsertSelect):
        for block in statement.blocks(schema, data, memory):
            if statement.context.profile.strict_input:  # the other readers count a block while they build it
                memory.hold_block(decoded_bytes(block))
            yield block
        return
    context = statement.query.context
    result = result_of(statement.query, servers, cancellation)
    if statement.input is not None:
        given, structure = statement.input
        blocks = memory.kept(given.blocks(structure, data, memory))
        rows = pa.concat_tables([structure.arrow_schema.empty_table(), *blocks])
        result = replace(result, source=GivenSource({INPUT: (rows, structure)}, result.source))
    # The size of a row decides where blocks end, and so their deduplication ids.
    with result.staged(looked_up(schema), keeps_blocks=True) as (connection, sql):
        settings, strict = engine_settings(context.effective_settings), context.profile.strict_input
        yield from selected_blocks(
            connection, sql, schema, statement.listed(schema), settings, strict=strict, memory=memory
        )
