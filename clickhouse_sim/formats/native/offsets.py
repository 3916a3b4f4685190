"""Find the values of varying size in Native and RowBinary data: strings, and RowBinary's Nullable values.

Such a value starts with a header that gives its size, so its offset depends on all values before it. numpy and Arrow
cannot follow that chain, and a Python loop takes a quarter as long per value as the rest of an insert per row. They
can check a chain, though, or follow many at once. So three common cases are guessed and then verified: rows of equal
sizes, short texts, and other rows whose headers are single bytes that differ from most bytes of the values.

A step is the distance from one header to the next.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import lru_cache, partial
from typing import NamedTuple, TypeAlias

import numpy as np

_VALUES_AT_ONCE = 2**18  # bounds temporary memory
_EQUAL_ROWS_AT_ONCE = 2**14  # one odd row sends so many to the loop
_SAMPLE_ROWS = 64  # enough to choose a guess; for fewer, the loop is faster than numpy
_MAX_LENGTH_BYTES = 4
_FIRST_PRINTABLE = 0x20
_MAX_LONG_RUN = 32  # consecutive texts of 32 bytes or more; each costs a round of numpy calls
_LANE_ROWS = 160  # balances the numpy calls for each row of a lane against the Python code for each lane
_MAX_LANE_ROWS = 216  # a lane's length in bytes is only an estimate
_MIN_LANES = 64  # with fewer, the loop is faster than numpy
_TRIED_ROWS = 16  # most wrong offsets have met an unusual header by then
_MAX_GUESSES = 2  # per lane; following more costs as much as the loop
_PROBED_LANES = 8  # a sample that shows whether the data exceeds _MAX_GUESSES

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
    rows = min(rows, 2 * _SAMPLE_ROWS * (1 + (len(data) - at) // sum(sample)))  # bounds the loop's list
    first_row, steps = sample[: len(fields)], None
    if sample == first_row * _SAMPLE_ROWS:
        rows = min(rows, _EQUAL_ROWS_AT_ONCE)
        steps = _equal_rows(data, at, fields, first_row, rows)
    else:
        if list(fields) == [Field()] and max(sample) <= 0x80 and sum(sample) < 1.5 * _FIRST_PRINTABLE * len(sample):
            steps = _short_texts(data[at : at + sum(sample) * rows // _SAMPLE_ROWS], rows)
        if steps is None:
            steps = _in_lanes(data, at, fields, sample, rows)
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


def _in_lanes(data: _Data, at: int, fields: Sequence[Field], sample: list[int], rows: int) -> np.ndarray | None:
    """Return the steps of up to `rows` rows, or None if the loop is likely to be faster.

    The data is cut into lanes, and a row belongs to the lane in which it ends. numpy follows guessed chains through
    all lanes at once. A chain is right if it enters its lane where the previous lane ended. The loop reads each lane
    that has no such chain.
    """
    lane_bytes = sum(sample) * _LANE_ROWS // _SAMPLE_ROWS
    limits = np.arange(at + lane_bytes, len(data), lane_bytes)[: rows // _LANE_ROWS]
    if len(limits) < _MIN_LANES:
        return None
    content, tables = np.frombuffer(data, np.uint8), np.array([_lookup(field)[0] for field in fields])
    tables[tables == 0] = len(data)  # a header of several bytes ends a chain
    by_field = np.reshape(sample, (-1, len(fields))).T
    longest = by_field.max(axis=1, keepdims=True)
    usual = tables <= longest + np.ptp(by_field, axis=1, keepdims=True) // 8  # the sample may lack the longest
    usual[[field.nullable for field in fields], 2:] = False  # a flag is 0 or 1
    likely_rows = partial(_likely_rows, content, tables, usual, int(longest.sum()))
    has_short_headers = (tables == longest).any(axis=1).all()
    if not has_short_headers or len(likely_rows(limits[:_PROBED_LANES])) > _MAX_GUESSES * _PROBED_LANES:
        return None
    trace = [likely_rows(limits[:-1])[: _MAX_GUESSES * len(limits)]]
    for table in [*tables] * _MAX_LANE_ROWS:
        trace.append(trace[-1] + table.take(content.take(trace[-1], mode="clip")))
    offsets, lanes = np.array(trace), limits[:-2].searchsorted(trace[0])
    steps, row_ends = np.diff(offsets, axis=0), offsets[len(fields) :: len(fields)]
    firsts, lasts = ((len(fields) * (row_ends < limits[each]).sum(axis=0)).tolist() for each in (lanes, lanes + 1))
    chains = {offsets.item(first, chain): chain for chain, first in enumerate(firsts)}
    found = []
    for limit in limits.tolist():
        if (chain := chains.pop(at, None)) is not None:
            found.append(steps[firsts[chain] : lasts[chain], chain])
            at = offsets.item(lasts[chain], chain)
        else:
            walked = _walk(data[at : min(limit, at + 2 * lane_bytes)], 0, fields, _MAX_LANE_ROWS)
            del walked[(len(walked) - 1) // len(fields) * len(fields) :]  # the row that leaves the lane
            found.append(_as_array(walked))
            at += sum(walked)
    return np.concatenate(found)[: rows * len(fields)]


def _likely_rows(
    content: np.ndarray, tables: np.ndarray, usual: np.ndarray, row_bytes: int, limits: np.ndarray
) -> np.ndarray:
    """Return offsets shortly before the limits that are reached through several rows with only usual headers."""
    places = np.add.outer(limits - (_TRIED_ROWS + 2) * row_bytes, np.arange(row_bytes)).ravel()
    for _ in range(_TRIED_ROWS):
        previous = places
        for table, is_usual in zip(tables, usual, strict=True):
            headers = content.take(places, mode="clip")
            places = (places + table.take(headers)).compress(is_usual.take(headers))
    return np.array(sorted({*places.tolist()} - {*previous.tolist()}), np.int64)  # of consecutive rows, only the last
