"""Seeded pairs of loaders with a source: a safe one, and the same with one mistake."""

from __future__ import annotations

import random
from collections.abc import Iterator, Sequence
from itertools import islice

from tests.verdicts.reference import Judgement
from tests.verdicts.sources.api_case import ApiCase
from tests.verdicts.sources.case import DatabaseCase, SourceCase

DATABASE_COUNT = 60
API_COUNT = 20
COUNT = DATABASE_COUNT + API_COUNT
_DRAWS = 300

# The parts that define a safe design, and the part that breaks it. The seed chooses all other parts.
_DATABASE_PAIRS = (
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
_API_PAIRS = (
    ("flow=pages,client=urllib,status=raise,throttled=same", "status=end"),
    ("flow=cursor,status=retry,throttled=retry", "throttled=end"),
    ("flow=pages,status=retry,throttled=retry,wait=retry-after", "status=end"),
    ("flow=cursor,status=retry,throttled=same", "status=skip"),
    ("flow=pages,status=retry,throttled=raise,connection=raise,retries=few-then-raise", "retries=few-then-end"),
    ("flow=cursor,status=raise,throttled=retry,connection=raise,retries=few-then-raise", "retries=few-then-skip"),
    ("flow=cursor,client=urllib,connection=retry,retries=many", "refused=end"),
    ("flow=pages,client=urllib,connection=raise", "connection=end"),
    ("flow=cursor,progress=after", "progress=before"),
    ("flow=inbox,progress=after", "progress=before"),
)


def generate(seed: int) -> Iterator[tuple[SourceCase, Judgement]]:
    """Yield 60 loaders that read Redis or PostgreSQL, then 20 that read an HTTP API, and so on."""
    databases = _generate(DatabaseCase, _DATABASE_PAIRS, seed)
    apis = _generate(ApiCase, _API_PAIRS, seed)
    while cases := [*islice(databases, DATABASE_COUNT), *islice(apis, API_COUNT)]:
        for case in cases:
            yield case, case.judgement


def case_named(name: str) -> SourceCase:
    """Raises ValueError. The flow says which kind of source the loader reads."""
    if any(f"flow={flow}" in name.split(",") for flow in ApiCase.known_parts["flow"]):
        return ApiCase.named(name)
    return DatabaseCase.named(name)


def _generate(kind: type[SourceCase], pairs: Sequence[tuple[str, str]], seed: int) -> Iterator[SourceCase]:
    """Yield distinct loaders, safe and unsafe in turn, until a design has no new variant."""
    rng, seen = random.Random(seed), set()
    while True:
        for design, mistake in pairs:
            pair = _new_pair(kind, rng, _parts(design), _parts(mistake), seen)
            if not pair:
                return
            for case in pair:
                seen.add(case.name)
                yield case


def _new_pair(
    kind: type[SourceCase], rng: random.Random, design: dict[str, str], mistake: dict[str, str], seen: set[str]
) -> list[SourceCase]:
    for _ in range(_DRAWS):
        safe = kind.fitted({part: rng.choice(values) for part, values in kind.known_parts.items()} | design)
        unsafe = kind(safe.parts | mistake)
        fits = safe.has(**design) and kind.fitted(unsafe.parts) == unsafe
        if fits and not safe.mistakes and len(unsafe.mistakes) == 1 and seen.isdisjoint([safe.name, unsafe.name]):
            return [safe, unsafe]
    return []


def _parts(text: str) -> dict[str, str]:
    return dict(each.split("=") for each in text.split(","))
