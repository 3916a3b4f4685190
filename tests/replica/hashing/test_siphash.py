"""The 128-bit hash equals ClickHouse's, for every layout of its input."""

from __future__ import annotations

import numpy as np
import pytest
import siphash24
from hypothesis import given
from hypothesis import strategies as st

from replica.hashing.chunks import Bits, Piece, WithNulls, gathered, zeros
from replica.hashing.siphash import SipHash128, siphash128


@pytest.mark.parametrize(
    ("data", "expected"),
    [
        (b"", (16826475524770608434, 17803272260936971749)),
        (b"abc", (7812503844370625718, 6026680847827294824)),
        (bytes(range(15)), (17598909747842237408, 2624930047420715139)),
    ],
)
def test_clickhouses_values(data: bytes, expected: tuple[int, int]) -> None:
    assert siphash128(data) == expected


@pytest.mark.parametrize(
    ("size", "expected"),
    [
        (7, (1775195324562140891, 4633666599927279930)),
        (8, (15951779421803100668, 10879641958470452286)),
        (9, (9127470409121585862, 12130286217257066275)),
        (256, (17055734233254737674, 5947019968090737315)),
        (4095, (1022002826012555024, 15062976545044283142)),
        (4096, (12037881586252395205, 9107479420276081975)),
        (1_000_003, (3235748480103749239, 7735177277750983309)),
    ],
)
def test_known_digests_by_length(size: int, expected: tuple[int, int]) -> None:
    """From ClickHouse's `sipHash128`. These fail if a release of siphash24 changes its C functions or their state."""
    assert siphash128((b"0123456789" * 100_001)[:size]) == expected


def xor_of_halves(data: bytes) -> int:
    first, second = siphash128(data)
    return first ^ second


@given(st.binary(max_size=600))
def test_the_halves_xor_to_the_64_bit_hash(data: bytes) -> None:
    assert xor_of_halves(data) == int.from_bytes(siphash24.siphash24(data).digest(), "little")


def test_the_halves_of_a_large_buffer_xor_to_the_64_bit_hash() -> None:
    for size in (4095, 4096, 4097, 100_003):
        data = np.random.default_rng(size).bytes(size)
        assert xor_of_halves(data) == int.from_bytes(siphash24.siphash24(data).digest(), "little")


@given(st.lists(st.binary(max_size=40), max_size=12))
def test_cuts_make_no_difference(pieces: list[bytes]) -> None:
    state = SipHash128()
    for piece in pieces:
        state.update(piece)
    assert state.digest() == siphash128(b"".join(pieces))


def test_a_digest_ends_nothing() -> None:
    state = SipHash128()
    state.update(b"ab")
    state.digest()
    state.update(b"c")
    assert state.digest() == siphash128(b"abc")


def test_a_memoryview_is_hashed_as_its_bytes() -> None:
    state = SipHash128()
    for view in (memoryview(b""), memoryview(b"_abc")[1:], memoryview(bytearray(b"defg")).cast("H")):
        state.update(view)
    assert state.digest() == siphash128(b"abcdefg")


@pytest.mark.parametrize("dtype", ["u1", "<u2", "<i8", "<f8"])
def test_any_numpy_buffer_is_hashed_as_its_bytes(dtype: str) -> None:
    values = np.arange(3000).astype(dtype)
    values.flags.writeable = False
    state = SipHash128()
    state.update(b"odd")
    state.update(values)
    assert state.digest() == siphash128(b"odd" + values.tobytes())


def assert_hashed_as(piece: Piece, before: int, content: bytes) -> None:
    assert gathered(piece).tobytes() == content
    assert piece.nbytes == len(content)
    state = SipHash128()
    state.update(bytes(before))
    state.update(piece)
    state.update(b"after")
    assert state.digest() == siphash128(bytes(before) + content + b"after")


@pytest.mark.sample(8)
@pytest.mark.parametrize("dtype", ["<u1", "<i2", "<u4", "<f8", ">u4", ">u8"])
@pytest.mark.parametrize("step", [1, 2, 3, 4])
@pytest.mark.parametrize(("before", "count"), [(0, 0), (1, 1), (2, 7), (3, 10_001), (0, 10_000), (4, 40_001)])
def test_numbers_with_gaps_or_other_byte_order_are_hashed_as_if_gathered(
    dtype: str, step: int, before: int, count: int
) -> None:
    raw = np.random.default_rng(before).integers(0, 256, step * count * np.dtype(dtype).itemsize, np.uint8)
    values = raw.view(dtype)[step - 1 :: step]
    assert_hashed_as(values, before, values.astype(dtype.replace(">", "<")).tobytes())


def some_bits(count: int, first: int) -> Bits:
    chance = np.random.default_rng(count)
    return Bits(np.packbits(chance.random(first + count) < 0.7, bitorder="little"), first, count)


@pytest.mark.parametrize("first", [0, 1, 7])
@pytest.mark.parametrize("count", [0, 1, 63, 64, 4096, 10_001, 300_007])
def test_bits_are_hashed_as_bytes(first: int, count: int) -> None:
    bits = some_bits(count, first)
    unpacked = [bits.packed[place // 8] >> place % 8 & 1 for place in range(first, first + count)]
    assert_hashed_as(bits, count % 5, bytes(unpacked))
    assert_hashed_as(~bits, count % 5, bytes(1 - bit for bit in unpacked))


@pytest.mark.parametrize("width", [*range(1, 33), 300])
@pytest.mark.parametrize(("first", "count"), [(0, 0), (2, 1), (0, 5000), (3, 20_003)])
def test_a_null_is_hashed_as_zero_bytes(width: int, first: int, count: int) -> None:
    values = np.random.default_rng(width).integers(1, 256, (count, width), np.uint8)
    valid = some_bits(count, first)
    shown = [value.tobytes() if bit else bytes(width) for value, bit in zip(values, valid.unpacked(), strict=True)]
    assert_hashed_as(WithNulls(values, valid), width % 8, b"".join(shown))


@pytest.mark.sample(4)
@pytest.mark.parametrize("dtype", ["<u2", "<u4", "<u8", ">u4", ">u8"])
@pytest.mark.parametrize("count", [1, 4000, 70_001])
def test_nulls_among_numbers_with_gaps_or_other_byte_order(dtype: str, count: int) -> None:
    values = np.random.default_rng(count).integers(0, 256, 2 * count * np.dtype(dtype).itemsize, np.uint8)
    valid = some_bits(count, 5)
    apart = values.view(dtype)[::2].reshape(count, 1)
    pairs = values.view(dtype).reshape(count, 2)
    for rows in (apart, pairs):
        shown = np.where(valid.unpacked()[:, None] == 1, rows, np.zeros((), dtype))
        content = shown.astype(dtype.replace(">", "<")).tobytes()
        assert_hashed_as(WithNulls(rows, valid), count % 8, content)


@pytest.mark.parametrize("width", [1, 2, 4, 8, 16])
@pytest.mark.parametrize("before", range(8))
def test_a_column_may_begin_anywhere_in_a_word(width: int, before: int) -> None:
    values = np.random.default_rng(width).integers(0, 256, (9001, 2 * width), np.uint8)
    valid = some_bits(len(values), 3)
    content = [
        value.tobytes() if bit else bytes(2 * width) for value, bit in zip(values, valid.unpacked(), strict=True)
    ]
    assert_hashed_as(WithNulls(values, valid), before, b"".join(content))
    apart = values.view(f"<u{width}")[:, 0] if width <= 8 else values.view(">u8")[:, 1]
    assert_hashed_as(apart, before, apart.astype(apart.dtype.newbyteorder("<")).tobytes())


@pytest.mark.parametrize("size", [0, 1, 262_144, 600_000])
def test_zeros_are_as_many_as_asked_for(size: int) -> None:
    assert b"".join(piece.tobytes() for piece in zeros(size)) == bytes(size)
