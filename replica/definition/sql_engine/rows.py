"""Move rows between our Arrow layouts and the engine's tables."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping, Sequence

import pyarrow as pa
import pyarrow.compute as pc

from replica.definition.sql_engine.arrow_export import exported, restored, survives_arrow
from replica.definition.sql_engine.port import Connection
from replica.definition.sql_engine.row_binary import row_binary
from replica.protocol.quoting import backquote, string_literal
from replica.schema import DataType, Kind, TableSchema, conform

# A table exists, whatever types the session, or the release in `compatibility`, would allow in a new one.
ANY_TYPE = (
    "allow_suspicious_low_cardinality_types = 1, allow_suspicious_variant_types = 1, "
    "allow_suspicious_fixed_string_types = 1, enable_time_time64_type = 1, enable_nullable_tuple_type = 1"
)
_CALENDAR = range(-719_528, 2_932_897)
_INLINE_BYTES = 2**15  # fewer rows than the engine puts into one block
_PIECE_BYTES = 2**21
_INLINE_BLOCKS = 3  # so many statements take less time than one that is sent its data
# A client's session may have changed any of these.
_INPUT = (
    "input_format_column_name_matching_mode = 'match_case', input_format_arrow_case_insensitive_column_matching = 0, "
    "input_format_binary_read_json_as_string = 0, input_format_null_as_default = 0, max_insert_threads = 1, "
    "input_format_defaults_for_omitted_fields = 0"
)
INLINE_INPUT = f"{_INPUT}, {ANY_TYPE}"
"""The settings under which a query in any session reads `inline_rows` unchanged."""
_UNCUT = f"max_insert_block_size = {2**40}, max_block_size = {2**31}, input_format_parallel_parsing = 0"
_WHOLE_BLOCKS = f"min_insert_block_size_rows = 0, min_insert_block_size_bytes = 0, {_UNCUT}"
_ONE_BLOCK = f"min_insert_block_size_rows = {2**40}, min_insert_block_size_bytes = 0, {_UNCUT}"
_DESCRIBE = (
    "print_pretty_type_names = 0, describe_include_subcolumns = 0, max_result_rows = 0, max_result_bytes = 0, "
    "extremes = 0"
)
_OUTPUT = (
    "output_format_arrow_string_as_string = 0, output_format_arrow_compression_method = 'none', "
    "output_format_arrow_fixed_string_as_fixed_byte_array = 1, "
    "output_format_arrow_low_cardinality_as_dictionary = 0, output_format_arrow_date_as_uint16 = 0, "
    "output_format_arrow_uuid_as_fixed_byte_array = 0, output_format_arrow_variant_as_string = 0, "
    "output_format_arrow_unsupported_types = 'binary', output_format_arrow_unsupported_types_as_binary = 1, "
    "output_format_arrow_record_batch_size_bytes = 0, output_format_arrow_use_native_writer = 1, "
    "output_format_arrow_parallel_encoding = 0, output_format_binary_write_json_as_string = 0, extremes = 0"
)


def column_list(schema: TableSchema) -> str:
    """Return `name Type, …` for a CREATE statement."""
    return ", ".join(f"{backquote(column.name)} {column.type.text}" for column in schema.columns)


def assignments(settings: Mapping[str, str]) -> str:
    """Return `name = 'value', …` for a SETTINGS clause."""
    return ", ".join(f"{backquote(name)} = {string_literal(text)}" for name, text in settings.items())


def create_table(connection: Connection, table: str, columns: str, engine: str = "Memory") -> None:
    """Create a temporary table. `columns` and `engine` are SQL."""
    connection.query(f"SET {ANY_TYPE}; CREATE TEMPORARY TABLE {backquote(table)} ({columns}) ENGINE = {engine}")


def insert_rows(connection: Connection, table: str, rows: pa.Table, schema: TableSchema) -> None:
    """Append conformed rows, which may have a subset of the schema's columns, keeping their order."""
    if rows.num_rows:
        _insert(connection, backquote(table), [rows], schema, _INPUT)


def insert_blocks(connection: Connection, target: str, blocks: Sequence[pa.Table], schema: TableSchema) -> None:
    """Insert each table of conformed rows as one block. `target` is SQL.

    The session must have no client's settings, which could cut the SELECT that supplies a small block.
    """
    blocks = [each for each in blocks if each.num_rows]
    if not blocks:
        return
    given = TableSchema(tuple(map(schema.column, blocks[0].column_names)))
    if len(blocks) <= _INLINE_BLOCKS and all(sources := [inline_rows(each, given) for each in blocks]):
        insert = f"INSERT INTO {target} ({', '.join(map(backquote, given.names))}) SETTINGS {_INPUT}"
        connection.query("; ".join(f"{insert} SELECT * FROM {source}" for source in sources))
    elif len(blocks) == 1:
        _insert(connection, target, blocks, schema, f"{_INPUT}, {_ONE_BLOCK}")
    else:
        _insert(connection, target, [each.combine_chunks() for each in blocks], schema, f"{_INPUT}, {_WHOLE_BLOCKS}")


def _insert(
    connection: Connection, target: str, tables: Sequence[pa.Table], schema: TableSchema, settings: str
) -> None:
    rows = pa.concat_tables(tables)
    insert = f"INSERT INTO {target} ({', '.join(map(backquote, rows.column_names))}) SETTINGS {settings}"
    if _can_load_from_arrow(rows, schema):
        connection.load(insert, "ArrowStream", _stream_pieces(rows))
        return
    for rows in tables:
        if encoded := row_binary(connection, rows, schema):
            connection.load(insert, "RowBinary", [encoded])
        else:  # rows of empty tuples take no bytes
            types = (schema.column(name).type.text for name in rows.column_names)
            values = ", ".join(f"defaultValueOfTypeName({string_literal(each)})" for each in types)
            connection.query(f"{insert} SELECT {values} FROM numbers({rows.num_rows})")


def inline_rows(rows: pa.Table, schema: TableSchema) -> str:
    """Return a table expression with these conformed rows as one block; empty if they need a temporary table."""
    if not rows.num_rows or rows.nbytes > _INLINE_BYTES or not _can_load_from_arrow(rows, schema):
        return ""
    data = arrow_stream(rows.select(schema.names).combine_chunks()).hex()
    return f"format(ArrowStream, {string_literal(column_list(schema))}, x'{data}')"


def _can_load_from_arrow(rows: pa.Table, schema: TableSchema) -> bool:
    types = {name: schema.column(name).type for name in rows.column_names}
    return all(loads_from_arrow(each) and _has_only_calendar_days(rows[name], each) for name, each in types.items())


def loads_from_arrow(data_type: DataType) -> bool:
    """Return whether the engine reads our Arrow layout of the type unchanged."""
    return survives_arrow(data_type) and all(each.kind is not Kind.EMPTY_TUPLE for each in data_type.walk())


def _has_only_calendar_days(values: pa.ChunkedArray, data_type: DataType) -> bool:
    """A Date32 can hold any 32-bit number, but the engine's Arrow reader refuses days outside years 0 to 9999."""
    if data_type.value_type.kind is not Kind.DATE32:
        return all(each.kind is not Kind.DATE32 for each in data_type.walk())
    return all(day is None or day in _CALENDAR for day in pc.min_max(values.cast(pa.int32())).as_py().values())


def arrow_stream(rows: pa.Table) -> memoryview:
    """Encode rows in the format ArrowStream."""
    sink = pa.BufferOutputStream()
    with pa.ipc.new_stream(sink, rows.schema) as writer:
        writer.write_table(rows)
    return memoryview(sink.getvalue())


def _stream_pieces(rows: pa.Table) -> Iterator[memoryview]:
    """Yield a large ArrowStream batch by batch, so that the engine reads one while the next is encoded."""
    if rows.nbytes <= _PIECE_BYTES:
        yield arrow_stream(rows)
        return
    yield memoryview(rows.schema.serialize())
    for batch in rows.to_batches():
        yield memoryview(batch.serialize())


def describe(connection: Connection, select: str) -> list[tuple[str, str]]:
    """Return the name and type of each column of a SELECT."""
    sql = f"DESCRIBE ({select}) SETTINGS {_DESCRIBE}"
    lines = connection.query(sql, "JSONCompactEachRow").text.split("\n")
    return [(name, data_type) for name, data_type, *_ in map(json.loads, filter(None, lines))]


def select_rows(connection: Connection, select: str, schema: TableSchema) -> pa.Table:
    """Return, conformed, the result of a SELECT whose columns have the schema's names and types."""
    select, names = _exporting(connection, select, schema)
    return conform(_read(connection.query(f"SET {_OUTPUT}; {select}", "ArrowStream").data, names, schema), schema)


def select_plain_rows(
    connection: Connection, source: str, schema: TableSchema, settings: Mapping[str, str]
) -> pa.Table:
    """Return all rows of a table expression whose types survive Arrow. The session is unchanged, and so reusable."""
    names = ", ".join(map(backquote, schema.names))
    return _select_plain(connection, f"SELECT {names} FROM {source}", schema, assignments(settings))


def select_inline(
    connection: Connection, select: str, schema: TableSchema, settings: Mapping[str, str] | None = None
) -> pa.Table:
    """As `select_plain_rows`, for a SELECT from `inline_rows` whose columns have the schema's names and types."""
    return _select_plain(
        connection, select, schema, f"{assignments({'max_threads': '1', **(settings or {})})}, {ANY_TYPE}"
    )


def _select_plain(connection: Connection, select: str, schema: TableSchema, settings: str) -> pa.Table:
    sql = f"{select} SETTINGS {settings}, {_OUTPUT}"
    return conform(_read(connection.query(sql, "ArrowStream").data, None, schema), schema)


def stream_rows(connection: Connection, select: str, schema: TableSchema) -> Iterator[pa.Table]:
    """Yield each block of such a SELECT, conformed and in one chunk. See `Connection.stream`."""
    select, names = _exporting(connection, select, schema)
    connection.query(f"SET {_OUTPUT}")
    first_row = 1
    for output in connection.stream(select, "ArrowStream"):
        if output.rows:
            yield conform(_read(output.data, names, schema), schema, first_row=first_row).combine_chunks()
            first_row += output.rows


def _exporting(connection: Connection, select: str, schema: TableSchema) -> tuple[str, list[str] | None]:
    """Return the query to run and, if it renames the columns, their names."""
    if all(survives_arrow(column.type) for column in schema.columns):
        return select, None
    names = [name for name, _ in describe(connection, select)]
    columns = (f"{exported(backquote(n), schema.column(n).type)} AS _exported{at}" for at, n in enumerate(names))
    return f"SELECT {', '.join(columns)} FROM ({select})", names


def _read(data: bytes, names: list[str] | None, schema: TableSchema) -> pa.Table:
    rows = pa.ipc.open_stream(data).read_all()
    if names is None:
        return rows
    return pa.table({name: _restored(rows.column(at), schema.column(name).type) for at, name in enumerate(names)})


def _restored(values: pa.ChunkedArray, data_type: DataType) -> pa.ChunkedArray:
    chunks = [restored(chunk, data_type) for chunk in values.chunks]
    return pa.chunked_array(chunks, None if chunks else data_type.arrow)
