"""SipHash-2-4 that converts Arrow's layout to ClickHouse's while hashing, compiled with numba.

Arrow uses 64 bits for seconds where ClickHouse uses 32, 128 bits for small decimals, and bitmaps for Bool and NULL.
Each hash step depends on the previous one, which leaves the vector units free to prepare the next 64 bytes. numba
has no vector types, so those operations are written in LLVM IR.
"""

from __future__ import annotations

from functools import cache
from typing import Any, TypeAlias

import numpy as np
from llvmlite import ir

from replica.hashing.chunks import Bits, Piece, State, WithNulls
from replica.hashing.jit import compiled, intrinsic, types
from replica.hashing.siphash_kernel import Word, Words, four_words

_WIDTHS = (1, 2, 4, 8, 16, 32)
_STEPS = (1, 2, 4)
_BLOCK = 64
_BLOCKS_AT_ONCE = 64
"""The batch size, chosen so that one buffer stays in the L1 cache."""
_AHEAD = 2048
"""Prefetch distance in bytes. Hardware prefetchers stop at page boundaries."""

_BUFFER = "Array(u{}, 1, 'A', readonly=True, aligned=False)"
_SIGNATURE = f"UniTuple(u8, 4)(u8, u8, u8, u8, u8, u8, {{}}, {_BUFFER.format(1)}, Array(u8, 1, 'C'))"

_NOTHING = np.zeros(0, np.uint8)


def gather(state: State, tail: bytes, piece: Piece) -> tuple[State, bytes, int]:
    """The state after a tail of less than a word and the first rows of a piece; what does not fill a word then; and
    how many rows these were.

    The rest is less than a block, or all of it where there is no kernel for such a piece.
    """
    values, valid = (piece.values, piece.valid) if isinstance(piece, WithNulls) else (piece, None)
    if isinstance(values, Bits):
        numbers, valid, width, step, swapped = _NOTHING, values, 1, 0, False
    else:
        width, swapped = values.nbytes // len(values), values.dtype.byteorder == ">"
        if width not in _WIDTHS or (swapped and values.dtype.itemsize != min(width, 8)):
            return state, tail, 0
        numbers, step = _unsigned(values, width)
        if step not in _STEPS:
            return state, tail, 0
    blocks = piece.nbytes // _BLOCK
    words = np.zeros(_BLOCKS_AT_ONCE * _BLOCK // 8 + 1, np.uint64)
    words[0] = int.from_bytes(tail, "little")
    bits = _NOTHING if valid is None else valid.aligned()
    kernel = _kernel(width, step, swapped, valid is not None)
    state = kernel(*state, len(tail), blocks, numbers, bits, words)
    return state, int(words[0]).to_bytes(8, "little")[: len(tail)], blocks * _BLOCK // width


def _unsigned(values: np.ndarray, width: int) -> tuple[np.ndarray, int]:
    """The values as unsigned numbers of at most eight bytes, and how many such numbers further the next one is; 0 if
    they cannot be seen so."""
    unit = min(width, 8)
    if values.flags.c_contiguous:
        return values.reshape(-1).view(f"<u{unit}"), 1
    step, between = divmod(values.strides[0], unit)
    if values.dtype.itemsize != width or step < 1 or between:
        return values, 0
    return values.reshape(-1).view(f"<u{unit}"), step


@cache
def _kernel(width: int, step: int, swapped: bool, masked: bool) -> Any:
    """The kernel for rows of a width, made once it is needed."""
    unit = min(width, 8)
    numbers_of_block, rows_of_block = np.uint64(_BLOCK // unit * step), np.uint64(_BLOCK // width)
    at_once, block_bytes = np.uint64(_BLOCKS_AT_ONCE), np.uint64(_BLOCK)

    def compress_rows(
        v0: Word,
        v1: Word,
        v2: Word,
        v3: Word,
        filled: Word,
        blocks: Word,
        numbers: np.ndarray,
        valid: np.ndarray,
        words: Words,
    ) -> tuple[Word, Word, Word, Word]:
        number = row = np.uint64(0)
        while blocks:
            some = min(blocks, at_once)
            to, at = filled, np.uint64(0)
            for block in range(some + np.uint64(1)):
                if block < some:
                    _put_block(words, to, numbers, number, valid, row, width, step, swapped, masked)
                    to += block_bytes
                    number += numbers_of_block
                    row += rows_of_block
                if block:
                    a, b, c, d = (
                        words[at],
                        words[at + np.uint64(1)],
                        words[at + np.uint64(2)],
                        words[at + np.uint64(3)],
                    )
                    at += np.uint64(4)
                    e, f, g, h = (
                        words[at],
                        words[at + np.uint64(1)],
                        words[at + np.uint64(2)],
                        words[at + np.uint64(3)],
                    )
                    at += np.uint64(4)
                    v0, v1, v2, v3 = four_words(v0, v1, v2, v3, a, b, c, d)
                    v0, v1, v2, v3 = four_words(v0, v1, v2, v3, e, f, g, h)
            words[0] = words[at]
            blocks -= some
        return v0, v1, v2, v3

    return compiled(compress_rows, _SIGNATURE.format(_BUFFER.format(unit)))


# --- one block, in LLVM's words -------------------------------------------------------------------------------

_BIT, _BYTE, _INDEX, _WORD = ir.IntType(1), ir.IntType(8), ir.IntType(32), ir.IntType(64)

_Value: TypeAlias = Any


def _type_of_block(
    context: Any,
    words: Any,
    to: Any,
    numbers: Any,
    number: Any,
    valid: Any,
    row: Any,
    width: Any,
    step: Any,
    swapped: Any,
    masked: Any,
) -> Any:
    """Write the 64 bytes of the next rows to the words, from the byte `to` on.

    Their numbers begin with that at `number`, and each `step`-th counts (0: all are one); they are zero where the
    bits from `row` on are. The last four say which code it is, and are constants where it is called.
    """
    shape = [each.literal_value for each in (width, step, swapped, masked)]

    def generate(context: Any, builder: ir.IRBuilder, signature: Any, arguments: Any) -> _Value:
        def address(position: int, offset: _Value) -> _Value:
            data = context.make_array(signature.args[position])(context, builder, arguments[position]).data
            return builder.gep(data if position else builder.bitcast(data, _BYTE.as_pointer()), [offset])

        _, to, _, number, _, row, *_ = arguments
        width, step, swapped, masked = shape
        block = _numbers(builder, address(2, number), min(width, 8), step) if step else _ones()
        if swapped:
            block = _with_bytes_swapped(builder, block)
        if masked:
            bits = address(4, builder.lshr(row, _WORD(3)))
            block = builder.select(_mask(builder, bits, row, width, block.type.count), block, _same(block.type, 0))
        builder.store(block, builder.bitcast(address(0, to), block.type.as_pointer()), align=1)
        return context.get_dummy_value()

    return types.void(words, to, numbers, number, valid, row, width, step, swapped, masked), generate


_put_block: Any = intrinsic(prefer_literal=True)(_type_of_block)


def _numbers(builder: ir.IRBuilder, address: _Value, unit: int, step: int) -> _Value:
    """Two halves are read, the second so that nothing behind the last number is touched."""
    half = _BLOCK // unit // 2
    for line in range(step):
        _prefetch(builder, builder.gep(address, [_WORD((_AHEAD + _BLOCK * line) // unit)]))
    one_half = ir.VectorType(ir.IntType(8 * unit), half * step)
    starts = 0, half * step - (step - 1)
    first, second = (
        builder.load(builder.bitcast(builder.gep(address, [_WORD(start)]), one_half.as_pointer()), align=1)
        for start in starts
    )
    places = [*range(0, half * step, step), *range(half * step + step - 1, 2 * half * step, step)]
    return _picked(builder, first, places, second)


def _prefetch(builder: ir.IRBuilder, address: _Value) -> None:
    """Ask for a line of memory. There may be none: that does no harm."""
    address = builder.bitcast(address, _BYTE.as_pointer())
    signature = ir.FunctionType(ir.VoidType(), [address.type, _INDEX, _INDEX, _INDEX])
    prefetch = builder.module.declare_intrinsic("llvm.prefetch", (address.type,), signature)
    builder.call(prefetch, [address, _INDEX(0), _INDEX(3), _INDEX(1)])


def _ones() -> _Value:
    return _same(ir.VectorType(_BYTE, _BLOCK), 1)


def _with_bytes_swapped(builder: ir.IRBuilder, block: _Value) -> _Value:
    unit = _BLOCK // block.type.count
    order = [place // unit * unit + unit - 1 - place % unit for place in range(_BLOCK)]
    swapped = _picked(builder, builder.bitcast(block, ir.VectorType(_BYTE, _BLOCK)), order)
    return builder.bitcast(swapped, block.type)


def _mask(builder: ir.IRBuilder, address: _Value, row: _Value, width: int, count: int) -> _Value:
    """A bit for each of `count` numbers: that of its row."""
    rows = _BLOCK // width
    bits = builder.load(builder.bitcast(address, ir.IntType(max(8, rows)).as_pointer()), align=1)
    if rows < 8:
        bits = builder.lshr(bits, builder.trunc(builder.and_(row, _WORD(7)), _BYTE))
        bits = builder.trunc(bits, ir.IntType(rows))
    mask = builder.bitcast(bits, ir.VectorType(_BIT, rows))
    return mask if rows == count else _picked(builder, mask, [place * rows // count for place in range(count)])


def _picked(builder: ir.IRBuilder, vector: _Value, places: list[int], more: _Value = None) -> _Value:
    """What stands at these places of a vector, or of two, one after the other."""
    chosen = ir.Constant(ir.VectorType(_INDEX, len(places)), places)
    return builder.shuffle_vector(vector, more or ir.Constant(vector.type, ir.Undefined), chosen)


def _same(vector: ir.VectorType, value: int) -> _Value:
    return ir.Constant(vector, [value] * vector.count)
