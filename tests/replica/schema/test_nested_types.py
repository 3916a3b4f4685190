"""Nested types keep their values from input to storage and back."""

import pyarrow as pa
import pytest

from replica.api.errors import UnknownType
from replica.schema.types import converted, parse_type
from replica.storage.part_codec import ArrowCodec, ParquetCodec


@pytest.mark.parametrize(("opening", "deepest"), [("Array(", 49), ("Tuple(", 63), ("Map(Int8, ", 31)])
def test_the_deepest_accepted_type_can_be_read_back(opening, deepest):
    text = opening * deepest + "Int8" + ")" * deepest
    data_type = parse_type(text)
    rows = pa.table({"a": pa.array([data_type.zero], data_type.arrow)})
    for codec in (ParquetCodec(), ArrowCodec()):
        assert codec.decode(codec.encode(rows)).to_pylist() == rows.to_pylist()
    with pytest.raises(UnknownType, match="nested too deeply"):
        parse_type(f"{opening}{text})")


def test_a_variant_distinguishes_an_unused_array_from_an_empty_one():
    variant = parse_type("Variant(Array(UInt8), Map(String, UInt8), String)")
    given = pa.array([{"Array(UInt8)": [1]}, {"String": "x"}, None, {"Array(UInt8)": []}])
    values = converted(converted(given, variant), variant)
    stored = ParquetCodec().decode(ParquetCodec().encode(pa.table({"a": values})))["a"].combine_chunks()
    assert variant.readable(stored).to_pylist() == ["[1]", "x", None, "[]"]
    with pytest.raises(ValueError, match="more than one alternative"):
        converted(pa.array([{"Array(UInt8)": [], "String": "x"}]), variant)
