"""The Native reader finds the end of every block that the engine writes, and survives any other input."""

import random
from contextlib import suppress
from functools import cache

import pytest

from clickhouse_sim.formats.native.binary import Reader, strings, varints
from clickhouse_sim.formats.native.block import Block, EncodedColumn, blocks_in, read_block
from replica.api.errors import CannotReadAllData, ClickHouseError
from replica.definition.sql_engine.engine import connect
from tests.support.fuzzing import RUNS, mutations
from tests.support.native import SAMPLES

WITHOUT_STATES = [value for type_text, value in SAMPLES.items() if "State" not in value]


@cache
def native(value, rows, setting="optimize_trivial_count_query"):
    with connect() as connection:
        return connection.query(f"SELECT {value} AS c FROM numbers({rows}) SETTINGS {setting} = 1", "Native").data


def check_exact_read(data, rng):
    def chunks(sent):
        cuts = sorted(rng.choices(range(len(sent)), k=4))
        yield from (sent[start:end] for start, end in zip([0, *cuts], [*cuts, None], strict=True))
        pytest.fail("The reader waited for bytes after the block")

    assert read_block(Reader(chunks(data))).encoded() == data
    assert read_block(Reader([data + rng.randbytes(50)])).encoded() == data


@pytest.mark.parametrize("type_text", SAMPLES)
def test_a_block_ends_where_the_engine_ended_it(type_text):
    for rows in (1, 300):
        check_exact_read(native(SAMPLES[type_text], rows), random.Random(rows))


@pytest.mark.parametrize("setting", ["write_json_as_string", "use_flattened_dynamic_and_json_serialization"])
@pytest.mark.parametrize("type_text", [each for each in SAMPLES if each.startswith(("JSON", "Dynamic"))])
def test_other_serializations(type_text, setting):
    check_exact_read(native(SAMPLES[type_text], 20, f"output_format_native_{setting}"), random.Random(0))


@pytest.mark.parametrize("seed", range(30))
def test_randomly_nested_types(seed):
    rng = random.Random(seed)

    def value(depth):
        if not depth:
            return rng.choice(WITHOUT_STATES)
        shape = rng.choice(("arraySlice([{0}], 1, number % 2)", "tuple({0}, {1})", "map(toString(number), {0})"))
        return shape.format(value(depth - 1), value(rng.randrange(depth)))

    check_exact_read(native(value(3), rng.choice((1, 2, 40))), rng)


@pytest.mark.parametrize("seed", range(10))
def test_strings_across_chunk_boundaries(seed):
    rng = random.Random(seed)
    sizes = rng.choices((0, 1, 127, 128, 129, 16383, 16384), (9, 9, 9, 9, 9, 1, 1), k=30)
    data, step = strings(*("\udc80" * size for size in sizes)), seed + 1
    reader = Reader(data[at : at + step] for at in range(0, len(data), step))
    reader.skip_strings(len(sizes))
    assert reader.position == len(data)


def test_every_truncation_is_an_error():
    for data in (native(value, 3) for value in WITHOUT_STATES):
        for size in range(len(data)):
            with pytest.raises(CannotReadAllData):
                read_block(Reader([data[:size]]))


@pytest.mark.parametrize(("seed", "count"), RUNS)
def test_a_corrupted_block_is_read_or_refused(seed, count):
    corpus = [next(blocks_in(native(value, 3))).encoded(54460) for value in WITHOUT_STATES]
    tokens = (b"\xff" * 8, b"\x00" * 8, varints(2**63), b"(", b")", b"-1", b"''", b",")
    for data in mutations(corpus, tokens, seed, count):
        with suppress(ClickHouseError):
            read_block(Reader([data]), 54460)


@pytest.mark.parametrize(
    ("type_text", "data", "error"),
    [
        ("String", varints(2**40), "LIMIT_EXCEEDED"),
        ("String", b"\xff" * 11, "INCORRECT_DATA"),
        ("Array(Tuple())", b"\xff" * 8, "LIMIT_EXCEEDED"),
        ("FixedString(-1)", b"", "UNKNOWN_TYPE"),
        (f"FixedString({'9' * 5000})", b"", "UNKNOWN_TYPE"),
        ("Array(" * 500 + "UInt8" + ")" * 500, b"", "UNKNOWN_TYPE"),
        ("Dynamic", (b"\x03" + bytes(7) + b"\x01\x07Dynamic") * 5000, "TOO_DEEP_RECURSION"),
    ],
    ids=range(7),
)
def test_sizes_and_depths_are_bounded(type_text, data, error):
    with pytest.raises(ClickHouseError) as raised:
        read_block(Reader([Block((EncodedColumn("c", type_text, data),), 1).encoded()]))
    assert raised.value.name == error
