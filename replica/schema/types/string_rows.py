"""Serialize a string column row by row, compiled with numba.

Each row is an 8-byte length that includes the terminator, the characters, and a zero byte. Most strings are short,
so the loop always copies eight bytes at a time. Indexes are unsigned because numba checks signed ones for
wraparound, which prevents word-sized copies.
"""

from __future__ import annotations

from collections.abc import Iterator

import numpy as np

from replica.hashing.jit import compiled, njit

_BATCH = 1 << 15  # rows whose bytes are still in the cache when they are hashed
_AROUND = 10  # bytes of a row that are no characters, with that of NULL
_SLACK = 8  # the last move goes beyond the end

_BYTE = np.uint64(1)
_WORD = np.uint64(8)


@njit(inline="always")
def _store(target: np.ndarray, at: np.uint64, word: np.uint64) -> None:
    target[at] = np.uint8(word)
    target[at + np.uint64(1)] = np.uint8(word >> np.uint64(8))
    target[at + np.uint64(2)] = np.uint8(word >> np.uint64(16))
    target[at + np.uint64(3)] = np.uint8(word >> np.uint64(24))
    target[at + np.uint64(4)] = np.uint8(word >> np.uint64(32))
    target[at + np.uint64(5)] = np.uint8(word >> np.uint64(40))
    target[at + np.uint64(6)] = np.uint8(word >> np.uint64(48))
    target[at + np.uint64(7)] = np.uint8(word >> np.uint64(56))


@njit(inline="always")
def _load(source: np.ndarray, at: np.uint64) -> np.uint64:
    return (
        np.uint64(source[at])
        | np.uint64(source[at + np.uint64(1)]) << np.uint64(8)
        | np.uint64(source[at + np.uint64(2)]) << np.uint64(16)
        | np.uint64(source[at + np.uint64(3)]) << np.uint64(24)
        | np.uint64(source[at + np.uint64(4)]) << np.uint64(32)
        | np.uint64(source[at + np.uint64(5)]) << np.uint64(40)
        | np.uint64(source[at + np.uint64(6)]) << np.uint64(48)
        | np.uint64(source[at + np.uint64(7)]) << np.uint64(56)
    )


def _write(
    offsets: np.ndarray, characters: np.ndarray, nulls: np.ndarray, nullable: bool, out: np.ndarray
) -> np.uint64:
    """Write the rows between the offsets; how many bytes they are."""
    end, size = np.uint64(0), np.uint64(characters.size)
    for row in range(offsets.size - 1):
        if nullable:
            out[end] = nulls[row]
            end += _BYTE
            if nulls[row]:
                continue
        place, stop = offsets[row], offsets[row + 1]
        _store(out, end, stop - place + _BYTE)
        end += _WORD
        while place < stop and place + _WORD <= size:
            _store(out, end, _load(characters, place))
            place += _WORD
            end += _WORD
        if place > stop:
            end -= place - stop
        while place < stop:
            out[end] = characters[place]
            place += _BYTE
            end += _BYTE
        out[end] = np.uint8(0)
        end += _BYTE
    return end


_kernel = compiled(_write)


def rows_of_strings(offsets: np.ndarray, characters: np.ndarray, nulls: np.ndarray | None) -> Iterator[np.ndarray]:
    """The bytes of the rows whose characters lie between the offsets (u64), in bounded pieces.

    With `nulls`, a byte a row, each row has a 0 before it, or is the one byte 1 where it is NULL.
    """
    count = offsets.size - 1
    none = np.zeros(0, np.uint8)
    for first in range(0, count, _BATCH):
        some = offsets[first : first + _BATCH + 1]
        room = int(some[-1] - some[0]) + _AROUND * (some.size - 1) + _SLACK
        out = np.empty(room, np.uint8)
        theirs = none if nulls is None else nulls[first : first + _BATCH]
        yield out[: int(_kernel(some, characters, theirs, nulls is not None, out))]
