"""The fast path for plain Native columns gives the same blocks, and so the same ids, as the SQL engine."""

import io
import random

import pytest

from clickhouse_sim.formats.insert_data import read_insert_data, read_native_blocks
from clickhouse_sim.formats.native.binary import varints
from clickhouse_sim.formats.native.block import Block, EncodedColumn, blocks_in
from clickhouse_sim.formats.native.plain_columns import is_plain
from replica.api.commands import ColumnDefinition
from replica.dedup.chunk_number import chunk_number
from replica.dedup.column_stream import column_stream
from replica.hashing.chunks import gathered
from replica.schema import TableSchema

WIDTHS = {f"{sign}Int{8 * size}": size for sign in ("", "U") for size in (1, 2, 4, 8)}
WIDTHS |= {"Float32": 4, "Float64": 8, "Date": 2, "DateTime": 4, "DateTime('Asia/Tokyo')": 4, "String": 0}
TYPES = [(form % name, width) for name, width in WIDTHS.items() for form in ("%s", "Nullable(%s)")]
SCHEMA = TableSchema.from_definitions(ColumnDefinition(f"c{at}", name) for at, (name, _) in enumerate(TYPES))


def random_block(rng):
    def value(width):
        if width:
            return rng.choice((rng.randbytes(width), b"\xff" * width, bytes(width - 1) + b"\x80"))
        size = rng.choice((0, 1, 5, 127, 128, 16384))
        return varints(size) + rng.randbytes(size)

    rows, columns = rng.randrange(1, 20), []
    for at, (name, width) in enumerate(TYPES):
        nulls = bytes(rng.choices((0, 0, 1), k=rows * name.startswith("Nullable")))
        columns.append(EncodedColumn(f"c{at}", name, nulls + b"".join(value(width) for _ in range(rows))))
    return Block(tuple(rng.sample(columns, len(columns))), rows).encoded()


def identity(block):
    streams = (column_stream(block[each.name].combine_chunks(), each.type) for each in SCHEMA.columns)
    return (
        block.schema,
        chunk_number(block),
        [b"".join(gathered(each).tobytes() for each in pieces) for pieces in streams],
    )


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize(
    "settings",
    [
        {},
        {"async_insert_max_data_size": "100"},
        {"async_insert": "0", "max_insert_block_size": "3"},
        {"async_insert": "0", "min_insert_block_size_rows": "15"},
        {"async_insert": "0", "use_strict_insert_block_limits": "1", "max_insert_block_size": "7"},
    ],
)
def test_same_blocks_as_the_engine(seed, settings):
    rng = random.Random(seed)
    data = b"".join(random_block(rng) for _ in range(1 + 2 * seed))
    assert all(is_plain(block, SCHEMA) for block in blocks_in(data))
    fast = read_native_blocks(blocks_in(data), SCHEMA, SCHEMA, settings)
    parsed = read_insert_data(io.BytesIO(data), "Native", SCHEMA, (), settings, {}, strict=False)
    assert list(map(identity, fast)) == list(map(identity, parsed))


def test_the_engine_converts_a_block_of_another_type():
    schema = TableSchema.from_definitions([ColumnDefinition("c", "Int16")])
    columns = (EncodedColumn("c", "Int16", b"\x01\x00"), EncodedColumn("c", "Int8", b"\xff"))
    (block,) = read_native_blocks((Block((each,), 1) for each in columns * 2), schema, schema, {})
    assert block["c"].to_pylist() == [1, -1, 1, -1]
