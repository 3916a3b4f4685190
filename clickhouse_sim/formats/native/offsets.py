"""Find the values of varying size in Native and RowBinary data: strings, and RowBinary's Nullable values.

Such a value starts with a header that gives its size, so its offset depends on all values before it. numpy and Arrow
cannot follow that chain, and a Python loop takes a quarter as long per value as the rest of an insert per row. They
can check a chain, though. So two common cases are guessed and then verified: rows of equal sizes, and short texts.

A step is the distance from one header to the next.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import lru_cache
from typing import NamedTuple, TypeAlias

import numpy as np

_VALUES_AT_ONCE = 2**14  # bounds temporary memory, and the work that a wrong guess wastes
_SAMPLE_ROWS = 64  # enough to choose a guess; for fewer, the loop is faster than numpy
_MAX_LENGTH_BYTES = 4
_FIRST_PRINTABLE = 0x20
_MAX_LONG_RUN = 32  # consecutive texts of 32 bytes or more; each costs a round of numpy calls

_Data: TypeAlias = bytes | bytearray
_Lookup: TypeAlias = tuple[list[int], list[int | None], Callable[[_Data, int], int]]


class Field(NamedTuple):
    """A value of varying size, followed by `gap` bytes of other values. A string has the width 0."""

    nullable: bool = False
    width: int = 0
    gap: int = 0

    def header(self, data: _Data, at: int) -> tuple[int, int]:
        """Return the sizes of the header and of the value. Raises IndexError for an incomplete or overlong header."""
        if self.nullable and data[at]:
            return 1, 0
        if self.width:
            return 1, self.width
        size = 0
        for place in range(_MAX_LENGTH_BYTES):
            byte = data[at + self.nullable + place]
            size |= (byte & 0x7F) << 7 * place
            if byte < 0x80:
                return self.nullable + place + 1, size
        raise IndexError

    def step(self, data: _Data, at: int) -> int:
        header, size = self.header(data, at)
        return header + size + self.gap


def field_offsets(data: _Data, start: int, fields: Sequence[Field], rows: int) -> np.ndarray:
    """Return `start` and the offset after each field of up to `rows` rows. The last one may lie beyond the data.

    Stop early at a header that is incomplete or has a length of more than four bytes.
    """
    found = [np.array([start], np.int64)]
    while rows:
        at = int(found[-1][-1])
        steps = _next_steps(data, at, fields, min(rows, _SAMPLE_ROWS + _VALUES_AT_ONCE // len(fields)))
        found.append(steps.cumsum(dtype=np.int64) + at)
        complete, rest = divmod(len(steps), len(fields))
        if rest or not complete:
            break
        rows -= complete
    return np.concatenate(found)


def _next_steps(data: _Data, at: int, fields: Sequence[Field], rows: int) -> np.ndarray:
    """Return the steps of up to `rows` rows."""
    sample = _walk(data, at, fields, min(rows, _SAMPLE_ROWS))
    if rows <= _SAMPLE_ROWS or len(sample) < _SAMPLE_ROWS * len(fields):
        return _as_array(sample)
    first_row, steps = sample[: len(fields)], None
    if sample == first_row * _SAMPLE_ROWS:
        steps = _equal_rows(data, at, fields, first_row, rows)
    elif list(fields) == [Field()] and max(sample) <= 0x80 and sum(sample) < 1.5 * _FIRST_PRINTABLE * len(sample):
        steps = _short_texts(data[at : at + sum(sample) * rows // _SAMPLE_ROWS], rows)
    return _as_array(_walk(data, at, fields, rows)) if steps is None else steps


def _walk(data: _Data, at: int, fields: Sequence[Field], rows: int) -> list[int]:
    steps = []
    with suppress(IndexError):
        for by_first_byte, by_second_byte, decoded in [*map(_lookup, fields)] * rows:
            step = by_first_byte[data[at]]
            if not step:
                rest = by_second_byte[data[at + 1]]
                step = decoded(data, at) if rest is None else data[at] + rest
            steps.append(step)
            at += step
    return steps


@lru_cache(maxsize=1024)
def _lookup(field: Field) -> _Lookup:
    """Tabulate `Field.step` for headers of one byte, with 0 for longer ones, and for headers of two, with None.

    The first of two bytes is the flag 0 or the low bits of a length, so it can be added to the second table's entry.
    """

    def step(*header: int) -> int:
        try:
            return field.step(bytes(header), 0)
        except IndexError:
            return 0

    first = 0 if field.nullable else 0x80
    of_two_bytes = (step(first, byte) for byte in range(256))
    return [step(byte) for byte in range(256)], [each - first if each else None for each in of_two_bytes], field.step


def _as_array(steps: list[int]) -> np.ndarray:
    """Convert a list several times faster than `np.array` does."""
    try:
        return np.frombuffer(bytearray(steps), np.uint8)
    except ValueError:
        return np.frombuffer(struct.pack(f"{len(steps)}q", *steps), np.int64)


def _equal_rows(data: _Data, at: int, fields: Sequence[Field], first_row: list[int], rows: int) -> np.ndarray | None:
    """Return the steps if the rows that have arrived all have the headers of the first one, and else None."""
    size = sum(first_row)
    rows = min(rows, (len(data) - at) // size)
    for field, step in zip(fields, first_row, strict=True):
        header, _ = field.header(data, at)
        for place in range(at, at + header):
            if data[place : place + rows * size : size].count(data[place]) < rows:
                return None
        at += step
    return np.tile(first_row, rows)


def _short_texts(data: _Data, rows: int) -> np.ndarray | None:
    """Return the steps of the strings that start in the data, or None unless they are short texts.

    In text, a control character is most likely the length of a short string. Longer strings are reached from those.
    """
    content = np.frombuffer(data, np.uint8)
    is_start = content < _FIRST_PRINTABLE
    is_start[0] = True
    reached = np.flatnonzero(is_start)[:rows]
    found = [reached]
    while len(reached) and len(found) <= _MAX_LONG_RUN:
        following = reached + content.take(reached) + 1
        reached = following[content.take(following, mode="clip") >= _FIRST_PRINTABLE]
        reached = reached[reached < len(content)]
        found.append(reached)
    starts = np.sort(np.concatenate(found), kind="stable")[:rows]  # merges the sorted runs
    lengths = content.take(starts)
    steps: np.ndarray = lengths + 1
    return steps if lengths.max() < 0x80 and np.array_equal(np.diff(starts), steps[:-1]) else None
