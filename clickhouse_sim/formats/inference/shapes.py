"""Pass over the rows that cannot change the inferred types, without a step in Python for each.

A shape is a pattern whose values all have the same effect on an `InferredType`. Once a column has had one of them,
the others add nothing. The patterns are valid for both `re` and Arrow's RE2.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

_WITHIN_FLOAT = r"[1-9]\d{0,14}|[1-8]\d{15}"
_WITHIN_INT64 = r"[1-9]\d{16,17}|[1-8]\d{18}"
_LONG_FRACTION = r"-?(?:0|[1-9]\d{0,14})\.\d{4,}"
_MONTH_AND_DAY = r"(?:(?:0[1-9]|1[0-2])-(?:0[1-9]|1\d|2[0-8])|(?:0[13-9]|1[0-2])-(?:29|30)|(?:0[13578]|1[02])-31)"
_SECOND = r"[ T](?:[01]\d|2[0-3]):[0-5]\d:[0-5]\d"
_TIMES = ("", *(rf"{_SECOND}{each}(?:Z|\+00:00)?" for each in ("", r"\.\d{1,3}", r"\.\d{4,6}", r"\.\d{7,9}")))
_SHAPES = (
    f"0|{_WITHIN_FLOAT}",
    f"-(?:{_WITHIN_FLOAT})",
    _WITHIN_INT64,
    f"-(?:{_WITHIN_INT64})",
    r"9[3-9]\d{17}|1[0-7]\d{18}",  # only UInt64
    # Thousands and versions are recognized by the length of both parts, and by a final zero.
    *(
        rf"-?(?:{whole})\.\d{{{digits}}}{last}"
        for whole in (r"[1-9]\d{0,2}", r"0|[1-9]\d{3,11}")
        for digits in range(3)
        for last in ("0", "[1-9]")
    ),
    _LONG_FRACTION,
    "true|false",
    "True|False|TRUE|FALSE",
    *(rf"{years}\d-{_MONTH_AND_DAY}{time}" for years in (r"(?:19[7-9]|20\d)", "19[0-6]") for time in _TIMES),
)
_ANY_SHAPE = "|".join(f"({shape})" for shape in _SHAPES)  # a small file never needs it compiled
_ONLY_NUMBERS = bytes(byte if byte in b"0123456789." else ord(" ") for byte in range(256))
_FLOAT_DIGITS = 15  # a Float64 holds any number that has no more
_MAX_PATTERN = 100_000  # RE2 refuses some that are longer


def shape_of(text: str) -> str | None:
    match = re.fullmatch(_ANY_SHAPE, text, re.ASCII)
    return _SHAPES[match.lastindex - 1] if match and match.lastindex else None


def novel_rows(rows: Sequence[bytes], row_pattern: Callable[[], str]) -> Iterator[list[int]]:
    """Yield the positions of the rows to look at, in growing groups.

    `row_pattern` is called after each group, and matches the rows that would add nothing by then.
    """
    size = 16
    yield list(range(min(size, len(rows))))
    if len(rows) <= size:
        return
    texts, left = pa.array(rows, pa.large_binary()), np.arange(size, len(rows))
    is_exact = None
    while len(left):
        pattern = row_pattern()
        if is_exact is None and _LONG_FRACTION in pattern:
            is_exact = _has_exact_fractions(texts)
        if len(pattern) <= _MAX_PATTERN:
            is_known = pc.match_substring_regex(texts.take(left), f"(?s)^(?:{pattern})$").to_numpy(False)
            left = left[~(is_known if is_exact is None else is_known & is_exact[left])]
        yield left[:size].tolist()
        left, size = left[size:], 8 * size


def _has_exact_fractions(rows: pa.Array) -> np.ndarray:
    """Return for each row whether its long fractions are shortest forms of a Float64. No pattern can tell."""
    _, offsets, data = rows.buffers()
    numbers = pa.py_buffer(data.to_pybytes().translate(_ONLY_NUMBERS))
    words = pc.ascii_split_whitespace(pa.Array.from_buffers(pa.large_string(), len(rows), [None, offsets, numbers]))
    texts, owners = words.flatten(), words.value_parent_indices()
    is_long = pc.greater(pc.binary_length(texts), _FLOAT_DIGITS + 1)
    texts, owners = texts.filter(is_long), owners.filter(is_long)
    is_fraction = pc.equal(pc.count_substring(texts, "."), 1)
    texts, owners = texts.filter(is_fraction), owners.filter(is_fraction)
    differs = pc.not_equal(texts, texts.cast(pa.float64()).cast(pa.large_string()))
    is_exact = np.ones(len(rows), bool)
    is_exact[owners.filter(differs).to_numpy()] = False
    return is_exact
