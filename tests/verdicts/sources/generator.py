"""Seeded pairs of loaders with a source: a safe one, and the same with one mistake."""

from __future__ import annotations

import random
from collections.abc import Iterator

from tests.verdicts.reference import Judgement
from tests.verdicts.sources.case import SourceCase
from tests.verdicts.sources.loader import PARTS

COUNT = 60
_DRAWS = 300

# The parts that define a safe design, and the part that breaks it. The seed chooses all other parts.
_PAIRS = (
    ("flow=outbox,progress=after", "progress=before"),
    ("flow=list,retry=no", "retry=yes"),
    ("flow=watermark,progress=after,token=batch", "progress=two-steps"),
    ("flow=stream,recover=own", "recover=none"),
    ("flow=window", "errors=empty-read"),
    ("flow=offset,progress=timer", "progress=eager-timer"),
    ("flow=outbox,table=plain,input=fixed", "input=growing"),
    ("flow=queue,recover=own", "recover=none"),
    ("flow=watermark,progress=timer", "progress=eager-timer"),
    ("flow=list,progress=after", "progress=before"),
    ("flow=outbox,progress=transaction", "progress=before"),
    ("flow=stream,recover=own,progress=after", "progress=before"),
    ("flow=watermark,token=batch,input=fixed", "input=growing"),
    ("flow=queue,recover=requeue,retry=no", "retry=yes"),
    ("flow=outbox,progress=lease", "progress=before"),
    ("flow=stream,recover=claim", "recover=none"),
    ("flow=watermark,progress=two-steps,token=rows", "token=batch"),
    ("flow=queue,recover=own,table=plain,input=growing", "recover=requeue"),
    ("flow=watermark,token=rows,table=replacing,input=growing", "table=plain"),
    ("flow=stream,recover=own,retry=no,token=rows,table=plain,input=growing", "token=attempt"),
)


def generate(seed: int) -> Iterator[tuple[SourceCase, Judgement]]:
    """Yield distinct loaders, safe and unsafe in turn, until a design has no new variant."""
    rng, seen = random.Random(seed), set()
    while True:
        for design, mistake in _PAIRS:
            pair = _new_pair(rng, _parts(design), _parts(mistake), seen)
            if not pair:
                return
            for case in pair:
                seen.add(case.name)
                yield case, case.judgement


def _new_pair(
    rng: random.Random, design: dict[str, str], mistake: dict[str, str], seen: set[str]
) -> list[SourceCase]:
    for _ in range(_DRAWS):
        safe = SourceCase.fitted({part: rng.choice(values) for part, values in PARTS.items()} | design)
        unsafe = SourceCase(safe.parts | mistake)
        fits = safe.has(**design) and SourceCase.fitted(unsafe.parts) == unsafe
        if fits and not safe.mistakes and len(unsafe.mistakes) == 1 and seen.isdisjoint([safe.name, unsafe.name]):
            return [safe, unsafe]
    return []


def _parts(text: str) -> dict[str, str]:
    return dict(each.split("=") for each in text.split(","))
