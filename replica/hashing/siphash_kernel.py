"""The inner loop of SipHash-2-4, compiled with numba.

numba is as fast as a C extension and installs without a compiler. Importing it is slow, and the first compilation
takes a second, so `replica.hashing.siphash` imports this module only for large inputs.

Each hash step depends on the previous one. Eight words are loaded in advance so that loads overlap with hashing.

Machine code is cached next to this file or in the user's cache directory. If neither is writable, each process
compiles its own. A shared temporary directory would let other users inject code.
"""

from __future__ import annotations

import numpy as np

from replica.hashing.jit import compiled, njit

Word = np.uint64
Words = np.ndarray[tuple[int], np.dtype[np.uint64]]


@njit(forceinline=True)
def two_rounds(v0: Word, v1: Word, v2: Word, v3: Word, word: Word) -> tuple[Word, Word, Word, Word]:
    """The state after one word."""
    v3 ^= word
    for _ in range(2):
        v0 += v1
        v1 = (v1 << np.uint64(13)) | (v1 >> np.uint64(51))
        v1 ^= v0
        v0 = (v0 << np.uint64(32)) | (v0 >> np.uint64(32))
        v2 += v3
        v3 = (v3 << np.uint64(16)) | (v3 >> np.uint64(48))
        v3 ^= v2
        v0 += v3
        v3 = (v3 << np.uint64(21)) | (v3 >> np.uint64(43))
        v3 ^= v0
        v2 += v1
        v1 = (v1 << np.uint64(17)) | (v1 >> np.uint64(47))
        v1 ^= v2
        v2 = (v2 << np.uint64(32)) | (v2 >> np.uint64(32))
    v0 ^= word
    return v0, v1, v2, v3


@njit(forceinline=True)
def four_words(
    v0: Word, v1: Word, v2: Word, v3: Word, first: Word, second: Word, third: Word, fourth: Word
) -> tuple[Word, Word, Word, Word]:
    """The state after four of them."""
    v0, v1, v2, v3 = two_rounds(v0, v1, v2, v3, first)
    v0, v1, v2, v3 = two_rounds(v0, v1, v2, v3, second)
    v0, v1, v2, v3 = two_rounds(v0, v1, v2, v3, third)
    return two_rounds(v0, v1, v2, v3, fourth)


def _compress(v0: Word, v1: Word, v2: Word, v3: Word, words: Words) -> tuple[Word, Word, Word, Word]:
    """The state after each of the words."""
    even = words.size // 8 * 8
    for at in range(0, even, 8):
        a, b, c, d = words[at], words[at + 1], words[at + 2], words[at + 3]
        e, f, g, h = words[at + 4], words[at + 5], words[at + 6], words[at + 7]
        v0, v1, v2, v3 = four_words(v0, v1, v2, v3, a, b, c, d)
        v0, v1, v2, v3 = four_words(v0, v1, v2, v3, e, f, g, h)
    for at in range(even, words.size):
        v0, v1, v2, v3 = two_rounds(v0, v1, v2, v3, words[at])
    return v0, v1, v2, v3


# One signature takes every buffer: an aligned or writable one passes as unaligned and read-only.
compress = compiled(_compress, "UniTuple(u8, 4)(u8, u8, u8, u8, Array(u8, 1, 'C', readonly=True, aligned=False))")
