"""Nested types keep their values from input to storage and back."""

from dataclasses import replace

import pyarrow as pa
import pytest

from clickhouse_sim.simulation.model.standard_table import DEFINITION
from replica.api.commands import ColumnDefinition, Engine
from replica.api.errors import UnknownType
from replica.schema.types import converted, parse_type
from replica.schema.types.depth import check_depth
from replica.server.service.catalog import Catalog
from replica.storage.parts.part_codec import ArrowCodec, ParquetCodec


@pytest.mark.parametrize(("opening", "deepest"), [("Array(", 49), ("Tuple(", 63), ("Map(Int8, ", 31)])
def test_the_deepest_accepted_type_can_be_read_back(opening, deepest):
    text = opening * deepest + "Int8" + ")" * deepest
    data_type = parse_type(text)
    check_depth(data_type)
    rows = pa.table({"a": pa.array([data_type.zero], data_type.arrow)})
    for codec in (ParquetCodec(), ArrowCodec()):
        assert codec.decode(codec.encode(rows)).to_pylist() == rows.to_pylist()
    with pytest.raises(UnknownType, match="nested too deeply"):
        check_depth(parse_type(f"{opening}{text})"))


def test_a_variant_distinguishes_an_unused_array_from_an_empty_one():
    variant = parse_type("Variant(Array(UInt8), Map(String, UInt8), String)")
    given = pa.array([{"Array(UInt8)": [1]}, {"String": "x"}, None, {"Array(UInt8)": []}])
    values = converted(converted(given, variant), variant)
    stored = ParquetCodec().decode(ParquetCodec().encode(pa.table({"a": values})))["a"].combine_chunks()
    assert stored.to_pylist() == values.to_pylist()
    assert [row and row["Array(UInt8)"] for row in stored.to_pylist()] == [[1], None, None, []]
    with pytest.raises(ValueError, match="more than one alternative"):
        converted(pa.array([{"Array(UInt8)": [], "String": "x"}]), variant)


async def test_depth_limits_refuse_a_new_table_but_not_a_stored_one(cluster):
    columns = (*DEFINITION.columns, ColumnDefinition("deep", "Array(" * 55 + "Int8" + ")" * 55))
    definition = replace(DEFINITION, columns=columns, engine=Engine.MERGE_TREE)
    await cluster.start("r1")
    with pytest.raises(UnknownType, match="nested too deeply"):
        await cluster.server("r1").execute(definition)
    await Catalog(cluster.world.life("r1").environment.disk).add(definition)
    await cluster.world.stop("r1")
    await cluster.start("r1")
    assert cluster.state("r1").definition == definition
