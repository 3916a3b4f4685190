"""Chunks of a column stream, which refer to Arrow's buffers without copying them.

A chunk is a numpy array, possibly strided or big-endian, or one of the two classes here. The stream itself is
contiguous and little-endian; `gathered` returns that form.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from dataclasses import dataclass
from typing import TypeAlias

import numpy as np

_ZEROS = np.zeros(1 << 18, np.uint8)
_ZEROS.flags.writeable = False


@dataclass(frozen=True, slots=True)
class Bits:
    """A byte, 0 or 1, for each of `size` bits, those of a bitmap from bit `first` (below 8) on, low ones first."""

    packed: np.ndarray
    first: int
    size: int

    @property
    def nbytes(self) -> int:
        return self.size

    def __len__(self) -> int:
        return self.size

    def __getitem__(self, places: slice) -> Bits:
        start, stop, _ = places.indices(self.size)
        skipped, first = divmod(self.first + start, 8)
        return Bits(self.packed[skipped:], first, max(0, stop - start))

    def __invert__(self) -> Bits:
        return Bits(~self._touched(), self.first, self.size)

    def unpacked(self) -> np.ndarray:
        return np.unpackbits(self._touched(), count=self.first + self.size, bitorder="little")[self.first :]

    def _touched(self) -> np.ndarray:
        """The bytes of the bitmap in which the bits lie."""
        return self.packed[: -(-(self.first + self.size) // 8)]


@dataclass(frozen=True, slots=True)
class WithNulls:
    """A row of `values` for each bit of `valid`, its bytes zero where the bit is not set."""

    values: np.ndarray
    valid: Bits

    @property
    def nbytes(self) -> int:
        return self.values.nbytes

    def __len__(self) -> int:
        return len(self.values)

    def __getitem__(self, places: slice) -> WithNulls:
        return WithNulls(self.values[places], self.valid[places])


Piece: TypeAlias = np.ndarray | Bits | WithNulls


def gathered(piece: Piece) -> np.ndarray:
    """The piece as numbers without gaps, little-endian."""
    if isinstance(piece, Bits):
        return piece.unpacked()
    if isinstance(piece, WithNulls):
        values = gathered(piece.values)
        unit = math.gcd(values[:1].nbytes, 8)
        words = values.reshape(-1).view(f"<u{unit}").reshape(len(values), values[:1].nbytes // unit)
        filled: np.ndarray = words * piece.valid.unpacked()[:, None]  # unlike a mask, this has no branches
        return filled
    return np.ascontiguousarray(piece, piece.dtype.newbyteorder("<"))


def zeros(size: int) -> Iterator[np.ndarray]:
    """A run of zero bytes."""
    for place in range(0, size, _ZEROS.size):
        yield _ZEROS[: size - place]
