"""Values of varying size are found where they were written, whether a guess about them is right or wrong."""

import random
from itertools import accumulate

import pytest

from clickhouse_sim.formats.native import offsets
from clickhouse_sim.formats.native.binary import Reader, varints
from clickhouse_sim.formats.native.offsets import Field, field_offsets

TEXTS = {
    "empty": lambda rng: b"",
    "equal": lambda rng: rng.randbytes(16),
    "equal and long": lambda rng: bytes(130),
    "short": lambda rng: b"x" * rng.randrange(20),
    "some longer": lambda rng: "é".encode() * rng.randrange(30),
    "control characters": lambda rng: bytes(rng.choices(b"\0\1\2\nab", k=rng.randrange(9))),
    "long": lambda rng: b"\x80" * rng.choice((1, 127, 128, 255, 256)),
}
ODD_ONES = [[], [b"\n"], [b"\1a"], [b"y" * 127], [b"y" * 128], [b"y" * 5000], [bytes(2**14)], [b"y" * 40] * 50]


def encoded(texts):
    return [varints(len(text)) + text for text in texts]


def ends_of(values, start=0):
    return list(accumulate(map(len, values), initial=start))


@pytest.mark.parametrize("kind", TEXTS)
def test_strings_with_odd_ones_among_them(kind):
    rng = random.Random(0)
    usual = encoded(TEXTS[kind](rng) for _ in range(500))
    for odd in ODD_ONES:
        for place in (0, 1, 63, 64, 65, 300, 499, 500):
            values = [*usual[:place], *encoded(odd), *usual[place:]]
            data = b"".join([b"abc", *values, rng.choice((b"", bytes(900), rng.randbytes(900)))])
            assert field_offsets(data, 3, [Field()], len(values)).tolist() == ends_of(values, 3)


@pytest.mark.parametrize("kind", TEXTS)
@pytest.mark.parametrize("chunk_bytes", [1001, 2**18])
def test_many_strings_in_chunks(kind, chunk_bytes):
    rng = random.Random(1)
    values = encoded(TEXTS[kind](rng) for _ in range(999)) * 20
    data = b"".join(values)
    reader = Reader(data[at : at + chunk_bytes] for at in range(0, len(data), chunk_bytes))
    assert reader.string_ends(len(values)).tolist() == ends_of(values)[1:]


@pytest.mark.parametrize("kind", ["empty", "equal", "equal and long", "short", "some longer"])
def test_a_right_guess_spares_the_loop(kind, monkeypatch):
    rng, walk, walked = random.Random(2), offsets._walk, []
    data = b"".join(encoded(TEXTS[kind](rng) for _ in range(10_000)))
    monkeypatch.setattr(offsets, "_walk", lambda *arguments: walked.append(arguments[-1]) or walk(*arguments))
    assert field_offsets(data, 0, [Field()], 10_000)[-1] == len(data)
    assert sum(walked) < 500


@pytest.mark.parametrize("nulls", [0, 0.002, 0.5, 1])
@pytest.mark.parametrize("kind", TEXTS)
def test_rows_of_several_fields(kind, nulls):
    rng = random.Random(3)
    fields = [Field(nullable=True, width=4), Field(gap=300), Field(nullable=True, gap=2)]

    def value(field):
        if field.nullable and rng.random() < nulls:
            return b"\1"
        return bytes(field.nullable) + (rng.randbytes(field.width) or encoded([TEXTS[kind](rng)])[0])

    values = [value(field) + rng.randbytes(field.gap) for _ in range(600) for field in fields]
    assert field_offsets(b"".join(values), 0, fields, 1000).tolist() == ends_of(values)


def test_rows_of_one_size_may_differ_in_a_later_field():
    values = [b"\1a", b"\1b", b"\1c"] * 100 + [b"\1a", b"\0", b"\2bc"]
    assert field_offsets(b"".join(values), 0, [Field()] * 3, 101).tolist() == ends_of(values)


@pytest.mark.parametrize("header", [b"", b"\x80", b"\x80\x80\x80", b"\x80\x80\x80\x80\0"])
@pytest.mark.parametrize("values", [[], [b"\1a"] * 100, [b"\0", b"\2ab"] * 100])
def test_it_stops_at_an_incomplete_or_overlong_header(values, header):
    assert field_offsets(b"".join(values) + header, 0, [Field()], 1000).tolist() == ends_of(values)


ROW_FIELDS = [Field(), Field(nullable=True, width=4), Field(gap=8)]


def keyed_rows(rng, fields, count, kind="short", nulls=0.3):
    """Return the values of RowBinary rows. The zeros in their gaps look like headers."""

    def value(field):
        if field.nullable and rng.random() < nulls:
            return b"\1"
        return bytes(field.nullable) + (rng.randbytes(field.width) or encoded([TEXTS[kind](rng)])[0])

    return [value(field) + rng.randbytes(2).ljust(8, b"\0")[: field.gap] for _ in range(count) for field in fields]


@pytest.mark.parametrize("fields", [ROW_FIELDS, [Field(gap=8)], [Field(nullable=True, width=4, gap=8)]])
def test_lanes_spare_the_loop(fields, monkeypatch):
    values, walk, walked = keyed_rows(random.Random(4), fields, 40_000), offsets._walk, []
    monkeypatch.setattr(offsets, "_walk", lambda *arguments: walked.append(len(steps := walk(*arguments))) or steps)
    assert field_offsets(b"".join(values), 0, fields, 10**6).tolist() == ends_of(values)
    assert sum(walked) < len(values) / 10


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("kind", TEXTS)
def test_lanes_with_odd_rows_among_them(kind, seed, monkeypatch):
    monkeypatch.setattr(offsets, "_MIN_LANES", 10)
    monkeypatch.setattr(offsets, "_MAX_GUESSES", 100)  # follow wrong chains too
    rng = random.Random(seed)
    values = keyed_rows(rng, ROW_FIELDS, 3000, kind) + keyed_rows(rng, ROW_FIELDS, 1000, rng.choice([*TEXTS]), 1)
    for odd in [*ODD_ONES, [bytes(10**5)]]:
        place = 3 * rng.randrange(3900)
        values[place : place + 3 * len(odd) : 3] = encoded(odd)
    data, ends = b"".join([b"abc", *values]), ends_of(values, 3)
    for rows in (2000, 4000, 10**6):
        assert field_offsets(data, 3, ROW_FIELDS, rows).tolist() == ends[: 3 * rows + 1]
    overlong = data[: ends[6000]] + b"\x80" * 5 + data[ends[6000] :]
    assert field_offsets(overlong, 3, ROW_FIELDS, 4000).tolist() == ends[:6001]
