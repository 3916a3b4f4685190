"""Seeded mutation fuzzing, bounded by a number of inputs."""

from __future__ import annotations

import random
from collections.abc import Iterator, Sequence

import pytest

RUNS = [(0, 4000), pytest.param(1, 100_000, marks=pytest.mark.exhaustive)]
"""Seeds and input counts."""


def mutations(corpus: Sequence[bytes], tokens: Sequence[bytes], seed: int, count: int) -> Iterator[bytes]:
    """Yield corpus entries with up to three edits: a token, a random byte or part of another entry."""
    rng = random.Random(seed)
    for _ in range(count):
        data = rng.choice(corpus)
        for _ in range(rng.choice((0, 1, 1, 1, 2, 3))):
            other, at = rng.choice(corpus), rng.randrange(len(data) + 1)
            new = rng.choice((b"", rng.randbytes(1), *rng.choices(tokens, k=3), other[rng.randrange(len(other)) :]))
            data = data[:at] + new + data[at + rng.choice((0, 1, len(new), len(new), len(new), len(data))) :]
        yield data
