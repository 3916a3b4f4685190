"""A remedy as the page shows it: the first choice apart from its alternatives, and no step left out."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import replace
from itertools import groupby

from clickhouse_sim.inspector.diagnosis.remedies.advice import Advice, Advised, Alternative
from clickhouse_sim.inspector.diagnosis.remedies.step_lines import CODE, step_lines
from clickhouse_sim.inspector.diagnosis.remedies.steps import Step
from clickhouse_sim.inspector.sources.snapshot import Row


def with_choices(item: Advised) -> Row:
    """Return the record of a finding or explanation, with its `first_choice` and its other `choices`."""
    advice = item.advice
    return item.record() | {
        "first_choice": _first_choice(advice),
        "choices": [_choice(option, advice.local) for option in advice.options],
    }


def _first_choice(advice: Advice) -> Row:
    first = advice.first
    without_steps = replace(advice, first=Alternative(rows=first.rows), collect="" if first.plan else advice.collect)
    before = list(filter(None, without_steps.first_lines()))
    return {"before": before, "steps": _steps(first.plan, advice.local), "note": first.note}


def _choice(option: Alternative, local: Collection[str]) -> Row:
    return {
        "condition": option.condition,
        "risk": option.risk,
        "before": [option.rows] if option.rows else [],
        "steps": _steps(option.plan, local),
        "note": option.note,
    }


def _steps(plan: Sequence[Step], local: Collection[str]) -> list[Row]:
    """Return sentences with their statements. `step_lines` shortens a long plan, so it gets one step at a time."""
    rows: list[Row] = []
    for _, on_replicas in groupby(plan, lambda step: (step.type, step.target, step.value)):
        sentence, *lines = step_lines(list(on_replicas), local)
        code = [line.removeprefix(CODE) for line in lines]
        if code and rows and rows[-1]["text"] == sentence:
            rows[-1]["code"] += code
        else:
            rows.append({"text": sentence, "code": code})
    return rows
