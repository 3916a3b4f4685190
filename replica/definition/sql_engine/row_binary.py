"""Encode rows as RowBinary, which carries the types that the engine cannot read from Arrow."""

from __future__ import annotations

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from replica.definition.sql_engine.port import Connection
from replica.definition.sql_engine.state_versions import versioned_name
from replica.schema import DataType, TableSchema
from replica.schema.types.containers import Array, Map, Tuple, lengths, pairs_of
from replica.schema.types.data_type import joined_bytes
from replica.schema.types.opaque import Opaque
from replica.schema.types.strings import String
from replica.schema.types.variant import Variant


def row_binary(connection: Connection, rows: pa.Table, schema: TableSchema) -> memoryview:
    """Encode conformed rows. The connection supplies the defaults of opaque types."""
    return joined_bytes(encoded_rows(connection, rows, schema))


def encoded_rows(connection: Connection, rows: pa.Table, schema: TableSchema) -> pa.Array:
    """As `row_binary`, with one value for each row."""
    return _join(*(_encode(connection, rows[n].combine_chunks(), schema.column(n).type) for n in rows.column_names))


def _encode(connection: Connection, values: pa.Array, data_type: DataType) -> pa.Array:
    """Return the encoding of each value."""
    data_type = data_type.value_type
    match data_type:
        case Variant():
            choices = [
                _tagged(connection, column, each, number)
                for number, (each, column) in enumerate(zip(data_type.nested, values.flatten(), strict=True))
            ]
            return pc.coalesce(*choices, _binary(b"\xff"))
        case DataType(nullable=True):
            return _tagged(connection, values, data_type.with_nullable(False), 0).fill_null(b"\1")
        case Array():
            return _lists(lengths(values), _encode(connection, values.flatten(), data_type.element))
        case Map() | Tuple():
            columns = pairs_of(values) if isinstance(data_type, Map) else values.flatten()
            joined = _join(*(_encode(connection, *each) for each in zip(columns, data_type.nested, strict=True)))
            return _lists(lengths(values), joined) if isinstance(data_type, Map) else joined
        case String():
            return _join(_varints(pc.binary_length(values)), values)
        case Opaque():
            return _with_defaults(connection, values.field(0), data_type)
    return data_type.own_rows(values)


def _tagged(connection: Connection, values: pa.Array, data_type: DataType, tag: int) -> pa.Array:
    """Encode each value after a tag byte. NULLs stay NULL."""
    encoded = _join(_binary(bytes([tag])), _encode(connection, data_type.filled(values), data_type))
    return pc.if_else(values.is_valid(), encoded, None)


def _with_defaults(connection: Connection, encoded: pa.Array, data_type: Opaque) -> pa.Array:
    is_default = pc.equal(encoded, _binary(b""))
    if not is_default.true_count:
        return encoded
    default = connection.query(f"SELECT defaultValueOfTypeName({versioned_name(data_type)})", "RowBinary")
    return pc.if_else(is_default, _binary(default.data), encoded)


def _lists(counts: np.ndarray, elements: pa.Array) -> pa.Array:
    lists = pa.LargeListArray.from_arrays(np.concatenate([[0], np.cumsum(counts)]), elements)
    return _join(_varints(pa.array(counts)), pc.binary_join(lists, _binary(b"")))


def _varints(numbers: pa.Array) -> pa.Array:
    distinct = numbers.dictionary_encode()
    return pa.array(map(_varint, distinct.dictionary.to_pylist()), pa.large_binary()).take(distinct.indices)


def _varint(number: int) -> bytes:
    return bytes([number]) if number < 0x80 else bytes([number & 0x7F | 0x80]) + _varint(number >> 7)


def _join(*columns: pa.Array | pa.Scalar) -> pa.Array:
    return pc.binary_join_element_wise(*columns, _binary(b""))


def _binary(value: bytes) -> pa.Scalar:
    return pa.scalar(value, pa.large_binary())
