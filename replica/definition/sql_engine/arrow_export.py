"""Select values that the engine's Arrow output would change or refuse in a form that it keeps, and restore them."""

from __future__ import annotations

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from replica.definition.sql_engine.state_versions import versioned_name
from replica.protocol.quoting import string_literal
from replica.schema import DataType, Kind
from replica.schema.types.containers import Array, Map, Tuple, lengths
from replica.schema.types.data_type import joined_bytes
from replica.schema.types.opaque import Opaque
from replica.schema.types.variant import Variant, masked


def survives_arrow(data_type: DataType) -> bool:
    """Return whether the engine writes every value of the type to Arrow as we hold it."""
    return not any(each.kind in (Kind.OPAQUE, Kind.TIME, Kind.BFLOAT, Kind.VARIANT) for each in data_type.walk())


def exported(sql: str, data_type: DataType, depth: int = 0) -> str:
    """Return the expression to select in place of `sql`."""
    if survives_arrow(data_type):
        return sql
    data_type = data_type.value_type
    match data_type:
        case Variant():
            choices = (
                exported(f"assumeNotNull(variantElement({sql}, {string_literal(each.text)}))", each, depth)
                for each in data_type.nested
            )
            return f"tuple(variantType({sql}), {', '.join(choices)})"
        case DataType(nullable=True):
            return f"tuple(isNull({sql}), {exported(f'assumeNotNull({sql})', data_type.with_nullable(False), depth)})"
        case Array():
            return f"arrayMap(_e{depth} -> {exported(f'_e{depth}', data_type.element, depth + 1)}, {sql})"
        case Map():
            return exported(f"arrayZip(mapKeys({sql}), mapValues({sql}))", Array(Tuple(data_type.nested)), depth)
        case Tuple():
            parts = (exported(f"tupleElement({sql}, {n})", each, depth) for n, each in enumerate(data_type.nested, 1))
            return f"tuple({', '.join(parts)})"
    return f"formatRow('RowBinary', CAST({sql}, {versioned_name(data_type)}))"


def restored(values: pa.Array, data_type: DataType) -> pa.Array:
    """Convert the result of `exported` to a form that `conform` accepts."""
    if survives_arrow(data_type):
        return values
    data_type = data_type.value_type
    match data_type:
        case Variant():
            chosen, *columns = values.flatten()
            choices = [
                _where(pc.equal(chosen, number), column, each)
                for number, (each, column) in enumerate(zip(data_type.nested, columns, strict=True))
            ]
            return pa.StructArray.from_arrays(choices, [each.text for each in data_type.nested])
        case DataType(nullable=True):
            return _where(pc.equal(values.field(0), 0), values.field(1), data_type.with_nullable(False))
        case Array():
            offsets = np.concatenate([[0], np.cumsum(lengths(values))])
            return pa.LargeListArray.from_arrays(offsets, restored(values.flatten(), data_type.element))
        case Map():
            return restored(values, Array(Tuple(data_type.nested)))
        case Tuple():
            parts = [restored(*each) for each in zip(values.flatten(), data_type.nested, strict=True)]
            return pa.StructArray.from_arrays(parts, data_type.field_names)
        case Opaque():
            return data_type.wrap(values)
    numbers = np.frombuffer(joined_bytes(values.cast(pa.large_binary())), f"<i{data_type.width}")
    return pa.array((numbers.astype("<i4") << 16).view("<f4") if data_type.kind is Kind.BFLOAT else numbers)


def _where(present: pa.Array, values: pa.Array, data_type: DataType) -> pa.Array:
    return masked(restored(values, data_type), ~present.to_numpy(zero_copy_only=False))
