"""The 128-bit hash used for block ids (`SipHash.h`; `sipHash128` in SQL).

This is 64-bit SipHash-2-4 with a zero key, returning both halves of the final state: v0 ^ v1 and v2 ^ v3. Their XOR
is the 64-bit digest. It differs from the reference 128-bit variant.

The Python API of siphash24 returns only that XOR, so we call the c-siphash library inside its extension module and
read the state. Neither the symbols nor the struct are part of that API, which is why siphash24's version is pinned.
"""

from __future__ import annotations

import ctypes

import numpy as np
import siphash24

from replica.hashing.chunks import Piece, gathered

# Releasing the GIL for less would cost more than the hash if another thread takes it. hashlib has a similar limit.
_LARGE_BYTES = 4096

# Bytes per batch: few enough to still be in the CPU cache when they are hashed.
_GATHERED_BYTES = 1 << 17


class _State(ctypes.Structure):
    """`struct CSipHash` of c-siphash.h."""

    _fields_ = (
        ("v0", ctypes.c_uint64),
        ("v1", ctypes.c_uint64),
        ("v2", ctypes.c_uint64),
        ("v3", ctypes.c_uint64),
        ("padding", ctypes.c_uint64),
        ("n_bytes", ctypes.c_size_t),
    )


_LIBRARY = ctypes.CDLL(siphash24.__file__)
_STATE = ctypes.POINTER(_State)
_APPEND = (None, _STATE, ctypes.c_void_p, ctypes.c_size_t)

_init = ctypes.PYFUNCTYPE(None, _STATE, ctypes.c_char_p)(("c_siphash_init", _LIBRARY))
_append = ctypes.PYFUNCTYPE(*_APPEND)(("c_siphash_append", _LIBRARY))
_append_without_gil = ctypes.CFUNCTYPE(*_APPEND)(("c_siphash_append", _LIBRARY))
_finalize = ctypes.PYFUNCTYPE(ctypes.c_uint64, _STATE)(("c_siphash_finalize", _LIBRARY))

_KEY = bytes(16)


class SipHash128:
    """An incremental hash. Where the bytes are cut into updates makes no difference."""

    def __init__(self) -> None:
        self._state = _State()
        _init(self._state, _KEY)

    def update(self, data: bytes | memoryview | Piece) -> None:
        """Append the bytes of a buffer or of a chunk of a column stream. Contiguous bytes are read in place."""
        if isinstance(data, bytes):
            self._append(data, len(data))
        elif isinstance(data, memoryview):
            self.update(np.frombuffer(data, np.uint8))
        elif isinstance(data, np.ndarray) and data.flags.c_contiguous and data.dtype.byteorder != ">":
            self._append(data.ctypes.data, data.nbytes)
        elif data.nbytes:
            rows = max(1, _GATHERED_BYTES * len(data) // data.nbytes)
            for first in range(0, len(data), rows):
                self.update(gathered(data[first : first + rows]))

    def _append(self, address: bytes | int, size: int) -> None:
        append = _append if size < _LARGE_BYTES else _append_without_gil
        append(self._state, address, size)

    def digest(self) -> tuple[int, int]:
        """Return the two unsigned halves of the hash of the bytes so far. More may follow."""
        final = _State.from_buffer_copy(self._state)
        _finalize(final)
        return final.v0 ^ final.v1, final.v2 ^ final.v3


def siphash128(data: bytes) -> tuple[int, int]:
    """Return the hash of one buffer."""
    state = SipHash128()
    state.update(data)
    return state.digest()
