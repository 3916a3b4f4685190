"""Variants for a result that may depend on the order of rows."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from clickhouse_sim.verify.history.conditions import Conditions, Reversal
from clickhouse_sim.verify.judge.judgement import NOT_FIRED, inconclusive
from clickhouse_sim.verify.search.variants.knowledge import Outcome, Search


def reversed_order(search: Search) -> Iterator[Conditions]:
    """Reverse the rows that the program reads before the fault.

    A restart may resume from a position in an earlier result.
    """
    seen = search.seen
    if search.passed and len(search.conditions.schedule) == 1 and seen.hits and seen.history.has_resumed():
        earlier = seen.history.statements[: seen.hits[0].statement.number - 1]
        if any(statement.is_read and statement.reads for statement in earlier):
            yield replace(search.basis, servers=replace(search.basis.servers, reversal=Reversal.BEFORE_FAULT))


def after_reversed_order(search: Search, other: Outcome) -> Outcome:
    """Take the reversed run, and blame the order, if it is not right or a rewritten query has failed.

    Reversed rows make other batches, which may lack the point of the fault. Such a run shows nothing.
    """
    seen, judgement = other
    is_worse = not judgement.passed and judgement.gap != NOT_FIRED.gap
    if is_worse or seen.history.refused_rewrite():
        return seen, replace(judgement, is_due_to_order=True)
    return search.outcome


def usual_order(search: Search) -> Iterator[Conditions]:
    """Repeat a wrong run without reversed rows, to learn whether their order is the cause."""
    judgement = search.judgement
    is_explained = judgement.is_due_to_lag or judgement.is_due_to_order
    if judgement.is_wrong and not is_explained and search.seen.history.reordered():
        yield replace(search.basis, servers=replace(search.basis.servers, reversal=Reversal.NONE))


def after_usual_order(search: Search, other: Outcome) -> Outcome:
    """Blame the order unless the rows are also wrong in the usual one."""
    return other if other[1].is_wrong else (search.seen, replace(search.judgement, is_due_to_order=True))


def as_written(search: Search) -> Iterator[Conditions]:
    """Repeat the run without changes to its queries if the server has refused a changed one."""
    if search.seen.history.refused_rewrite():
        others = tuple(cell for cell in search.conditions.schedule if not cell.fault.changes_result)
        yield replace(search.basis, schedule=others, servers=replace(search.basis.servers, reversal=Reversal.NONE))


def after_as_written(search: Search, other: Outcome) -> Outcome:
    """Blame verify for a refusal that only its rewrite gets.

    A query that fails only in the form that verify gave it is a gap, and not the program's mistake.
    """
    refused = search.seen.history.refused_rewrite()
    if not refused or any(statement.error == refused.error for statement in other[0].history.statements):
        return search.outcome
    if other[1].is_wrong:
        return other
    why = f"verify could not reorder or shorten the result of {refused.label}: that gave {refused.error}."
    return search.seen, inconclusive("not-fired", why, "Simplify the query, or check it by hand and accept the gap.")
