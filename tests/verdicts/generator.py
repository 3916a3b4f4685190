"""Seeded combinations of the parts of `loader.py`."""

from __future__ import annotations

import random
from collections.abc import Iterable, Iterator

from tests.verdicts.case import Case
from tests.verdicts.loader import PARTS
from tests.verdicts.reference import Judgement, Truth, judge

_DRAWS = 300  # some flows are never safe


def generate(seed: int) -> Iterator[tuple[Case, Judgement]]:
    """Yield distinct loaders: a safe one, then two that differ from it in one part and are not safe, and so on.

    A loader with one mistake has few failing runs, so it is the hardest to tell from a safe one.
    """
    rng, seen = random.Random(seed), set()

    def redrawn(case: Case, parts: Iterable[str]) -> Case:
        return Case.fitted(case.parts | {part: rng.choice(PARTS[part]) for part in parts})

    def first(candidates: Iterable[Case], is_safe: bool) -> Iterator[tuple[Case, Judgement]]:
        for case in candidates:
            if case.name not in seen and ((judgement := judge(case)).truth is Truth.SAFE) == is_safe:
                seen.add(case.name)
                yield case, judgement
                return

    while True:
        plain = redrawn(Case.named("flow=direct"), ["flow"])
        for safe, judgement in first((redrawn(plain, list(PARTS)[1:]) for _ in range(_DRAWS)), is_safe=True):
            yield safe, judgement
            for _ in range(2):
                yield from first((redrawn(safe, [rng.choice(list(PARTS))]) for _ in range(_DRAWS)), is_safe=False)
