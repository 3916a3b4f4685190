"""The rows of a SELECT on their way into a table, by INSERT … SELECT or through a view.

What made values fit for DuckDB is undone, and they are cast as ClickHouse casts them.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence, Set
from dataclasses import dataclass

import duckdb
import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from clickhouse_sim.formats.blocks import MAX_INSERT_BLOCK_SIZE, cut
from clickhouse_sim.sql.select import Query, TableName, scanned
from replica.api.errors import NotImplementedInModel, NumberOfColumnsDoesntMatch
from replica.protocol.plurals import counted
from replica.protocol.quoting import STAND_IN
from replica.schema import Kind, TableSchema, conform
from replica.schema.types import DataType
from replica.schema.types.containers import lengths, pairs_of
from replica.schema.types.moments import Date, DateTime, DateTime64
from replica.schema.zones import offsets_at_local_times, shown_twice

Scan = tuple[pa.Table, TableSchema | None]
"""Rows as a table stores them, with its schema; a system table has none."""

_BYTES = {STAND_IN + byte: 0xDC00 + byte for byte in range(0x80, 0x100)}


@dataclass(frozen=True, slots=True)
class Selected:
    """The answer of a query, and for each of its columns the zones of the times that it is made of."""

    rows: pa.Table
    zones: Sequence[Set[str]]

    @staticmethod
    def by(
        query: Query, scans: Mapping[TableName, Scan], within: duckdb.DuckDBPyConnection | None = None
    ) -> Selected:
        """Run the query; raises as `Query.rows`."""
        rows = query.rows({name: _shown_to(query, *scan) for name, scan in scans.items()}, within)
        read = [schema.column(name) for table, schema in scans.values() if schema for name in table.column_names]
        zones = [
            {zone for column in read if query.lineage.goes_into(column.name, name) for zone in _zones(column.type)}
            for name in rows.column_names
        ]
        return Selected(rows, zones)

    def into(self, schema: TableSchema, names: Sequence[str]) -> pa.Table:
        """The rows under these names, ready for `conform`; a column that the table lacks stays as it is.

        Raises NotImplementedInModel for a time of day of which nobody can tell the instant.
        """
        columns = [
            _cast(values.combine_chunks(), schema.column(name).type, zones) if name in schema else values
            for name, values, zones in zip(names, self.rows.columns, self.zones, strict=True)
        ]
        return pa.table(columns, names=list(names))


def selected_blocks(selected: Selected, columns: Sequence[str], schema: TableSchema) -> Iterator[pa.Table]:
    """The rows in blocks of the table's types; the n-th column of the query goes into the n-th listed one.

    Raises NumberOfColumnsDoesntMatch, NoSuchColumnInTable, and the errors of `Selected.into` and `conform`.
    """
    names, width = columns or schema.names, selected.rows.num_columns
    if width != len(names):
        raise NumberOfColumnsDoesntMatch(
            f"The SELECT returns {counted(width, 'column')}, but the INSERT expects {len(names)} "
            f"({', '.join(names)})."
        )
    return cut(conform(selected.into(schema, names), schema).to_batches(), MAX_INSERT_BLOCK_SIZE)


def _shown_to(query: Query, rows: pa.Table, schema: TableSchema | None) -> pa.Table:
    """As `scanned`, but times that are only passed on stay instants; DuckDB has none of nanoseconds."""
    shown = scanned(rows, schema)
    for index, field in enumerate(rows.schema):
        if pa.types.is_timestamp(field.type) and field.type.unit != "ns" and query.lineage.only_passes(field.name):
            shown = shown.set_column(index, field, rows.column(index))
    return shown


def _zones(data_type: DataType) -> set[str]:
    data_type = data_type.value_type
    if isinstance(data_type, DateTime):
        return {data_type.zone}
    return {zone for each in data_type.nested for zone in _zones(each)}


# --- values ----------------------------------------------------------------------------------------------------


def _cast(values: pa.Array, target: DataType, zones: Set[str]) -> pa.Array:
    source, target = values.type, target.value_type
    if pa.types.is_nested(source):
        return _cast_inside(values, target, zones)
    if pa.types.is_timestamp(source):
        return _cast_times(values, target, _only(zones))
    if pa.types.is_date(source) and isinstance(target, DateTime):
        return pc.cast(values, pa.string())  # the day begins in the column's zone
    if (pa.types.is_floating(source) or (pa.types.is_decimal(source) and source.scale)) and target.is_integer:
        return pc.trunc(values)
    if pa.types.is_string(source) or pa.types.is_large_string(source):
        return _cast_text(values, target, zones)
    return values


def _cast_inside(values: pa.Array, target: DataType, zones: Set[str]) -> pa.Array:
    """Of arrays, tuples and maps; what has another shape than the target is left for `conform` to refuse."""
    source, nulls = values.type, pc.is_null(values)
    if pa.types.is_struct(source):
        if target.kind is not Kind.TUPLE or source.num_fields != len(target.nested):
            return values
        fields = [_cast(each, own, zones) for each, own in zip(values.flatten(), target.nested, strict=True)]
        return pa.StructArray.from_arrays(fields, names=[field.name for field in source], mask=nulls)
    offsets = pa.array(np.concatenate([[0], np.cumsum(lengths(values))]), pa.int32())
    if target.kind is Kind.MAP and (pa.types.is_map(source) or source.value_type.num_fields == 2):
        pairs = pairs_of(values) if pa.types.is_map(source) else values.flatten().flatten()
        keys, items = (_cast(each, own, zones) for each, own in zip(pairs, target.nested, strict=True))
        return pa.MapArray.from_arrays(offsets, keys, items, mask=nulls)
    if target.kind is Kind.ARRAY and not pa.types.is_map(source):
        return pa.ListArray.from_arrays(offsets, _cast(values.flatten(), target.nested[0], zones), mask=nulls)
    return values


def _cast_text(texts: pa.Array, target: DataType, zones: Set[str]) -> pa.Array:
    if zones and isinstance(target, DateTime | Date):
        try:
            return _cast_times(pc.cast(texts, pa.timestamp("ns")), target, _only(zones))  # as such they are shown
        except pa.ArrowInvalid:
            return texts
    if pc.all(pc.string_is_ascii(texts)).as_py() is not False:
        return texts
    return pa.array([None if text is None else _bytes_of(text) for text in texts.to_pylist()], pa.large_binary())


def _bytes_of(text: str) -> bytes:
    return text.translate(_BYTES).encode("utf-8", "surrogateescape")


def _cast_times(times: pa.Array, target: DataType, zone: str) -> pa.Array:
    """Instants, or times of day in the zone."""
    if isinstance(target, DateTime) or target.is_integer:
        in_utc = (times if times.type.tz else _instants(times, zone)).cast(pa.timestamp(times.type.unit, "UTC"))
        if isinstance(target, DateTime64):
            return pc.cast(in_utc, pa.string())  # of text, what is finer than a tick is cut off
        return _seconds(in_utc)
    local = pc.local_timestamp(times.cast(pa.timestamp(times.type.unit, zone))) if times.type.tz else times
    if isinstance(target, Date):
        return pc.cast(local, pa.date32())
    return pc.replace_substring_regex(pc.cast(local, pa.string()), r"\.000000$|(\.\d{3})000$", r"\1")


def _instants(local: pa.Array, zone: str) -> pa.Array:
    seconds = pc.fill_null(_seconds(local), 0).to_numpy()
    if (twice := np.flatnonzero(shown_twice(seconds, zone))).size:
        raise NotImplementedInModel(
            f"Local time {local[int(twice[0])]} is ambiguous in {zone}, and SELECT computes in local time: select "
            "the column without using it in an expression, or store it in UTC"
        )
    return pc.subtract(local, pa.array(offsets_at_local_times(seconds, zone), pa.duration("s")))


def _seconds(times: pa.Array) -> pa.Array:
    return pc.floor_temporal(times, unit="second").cast(pa.timestamp("s")).cast(pa.int64())


def _only(zones: Set[str]) -> str:
    if len(zones) > 1:
        raise NotImplementedInModel(
            f"Cannot insert a time that may belong to several zones ({', '.join(sorted(zones))}): select times of "
            "one zone in each column, without a subquery"
        )
    return next(iter(zones), "UTC")
