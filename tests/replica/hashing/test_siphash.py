"""The 128-bit hash: equal to ClickHouse's, equal on both its paths, and compiled wherever it is installed."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest
import siphash24
from hypothesis import given
from hypothesis import strategies as st

from replica.hashing import siphash
from replica.hashing.chunks import Bits, Piece, WithNulls, gathered, zeros
from replica.hashing.siphash import SipHash128, compile_kernel, siphash128
from tests.support.paths import ROOT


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


@given(st.lists(st.integers(0, 2**64 - 1), max_size=30), st.tuples(*[st.integers(0, 2**64 - 1)] * 4))
def test_both_paths_are_the_same_function(words: list[int], state: siphash.State) -> None:
    compiled = siphash._kernel()(*state, np.array(words, "<u8"))
    assert compiled == siphash._compress_in_python(state, words)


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


def run_python(code: str, folder: Path, **environment: str) -> str:
    kept = {name: value for name, value in os.environ.items() if name in ("PATH", "LD_LIBRARY_PATH")}
    done = subprocess.run(
        [sys.executable, "-c", code], cwd=folder, env=kept | environment, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


LARGE = "from replica.hashing.siphash import siphash128; print(siphash128(bytes(100_000)))"


@pytest.mark.slow
def test_a_folder_called_coverage_does_not_break_the_kernel(tmp_path):
    (tmp_path / "coverage").mkdir()
    (tmp_path / "coverage" / "__init__.py").write_text("name = 'ours'")
    printed = run_python(f"{LARGE}; import coverage; print(coverage.name)", tmp_path, PYTHONPATH=str(ROOT))
    assert printed == f"{siphash128(bytes(100_000))}\nours\n"


def test_small_hashes_and_imports_do_not_load_numba() -> None:
    code = """
import sys, replica, replica.dedup.block_id, replica.dedup.siphash as s
s.siphash128(b"x" * 80)
print("numba" in sys.modules)
"""
    assert run_python(code, ROOT) == "False\n"


@pytest.mark.slow
def test_hashes_are_equal_before_and_after_the_switch_to_the_compiled_kernel() -> None:
    code = """
import sys
from replica.hashing import siphash
inputs = [bytes(range(size)) for size in range(100)]
print([siphash.siphash128(data) for data in inputs], "numba" in sys.modules)
for _ in range(siphash._MANY_INPUTS):
    siphash.siphash128(bytes(8))
print([siphash.siphash128(data) for data in inputs], "numba" in sys.modules)
"""
    expected = [siphash128(bytes(range(size))) for size in range(100)]
    assert run_python(code, ROOT).splitlines() == [f"{expected} False", f"{expected} True"]


@pytest.fixture
def sealed_package(tmp_path: Path) -> Path:
    """A copy of the package where no machine code can be kept beside the source, not even by root."""
    shutil.copytree(ROOT / "replica", tmp_path / "replica", ignore=shutil.ignore_patterns("__pycache__"))
    shutil.copytree(ROOT / "coordinator", tmp_path / "coordinator", ignore=shutil.ignore_patterns("__pycache__"))
    (tmp_path / "replica" / "hashing" / "__pycache__").write_text("in the way")
    return tmp_path


@pytest.mark.slow
def test_a_read_only_package_keeps_its_machine_code_in_the_users_cache(sealed_package: Path) -> None:
    home = sealed_package / "home"
    home.mkdir()
    assert run_python(LARGE, sealed_package, HOME=str(home)) == f"{siphash128(bytes(100_000))}\n"
    assert list(home.rglob("siphash_kernel*.nbi"))


@pytest.mark.slow
@pytest.mark.parametrize(
    "environment", [{"HOME": "/dev/null/nowhere", "XDG_CACHE_HOME": "/dev/null/x"}, {"HOME": ""}]
)
def test_with_no_place_to_write_it_is_compiled_all_the_same(
    sealed_package: Path, environment: dict[str, str]
) -> None:
    assert run_python(LARGE, sealed_package, **environment) == f"{siphash128(bytes(100_000))}\n"


def test_the_compiled_hash_of_a_short_buffer_equals_the_incremental_one() -> None:
    compile_kernel()
    for size in (*range(20), 255, 256, 257, 4096):
        data, state = bytes(number % 251 for number in range(size)), SipHash128()
        state.update(data)
        assert siphash128(data) == state.digest()
