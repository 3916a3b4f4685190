"""Variants for the fault `live-insert`. Its first run inserts all rows after the statement, on the same replica."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from clickhouse_sim.faults.catalog import FAULTS, Effect
from clickhouse_sim.verify.history.conditions import Conditions, Staleness
from clickhouse_sim.verify.history.schedule import Injection
from clickhouse_sim.verify.judge.deduplication import ends_deduplicated_copy
from clickhouse_sim.verify.judge.gaps.open_inserts import kill_after_new_query, spans, unlinking_swaps
from clickhouse_sim.verify.search.variants.knowledge import Outcome, Search


def single_row(search: Search) -> Iterator[Conditions]:
    """Insert each row by itself. One row may rightly have the old effect, and another the new one."""
    conditions = search.conditions
    if not (cell := _cell(search)) or not search.judgement.is_wrong or conditions.others.live_row:
        return
    if (count := len(conditions.others.live[cell.table].rows)) > 1:
        for number in range(1, count + 1):
            yield replace(conditions, others=replace(conditions.others, live_row=number))


def after_single_row(search: Search, other: Outcome) -> Outcome:
    """Take the run with a single row. The run with all rows no longer counts, but a gap of an earlier row does."""
    has_gap = search.seen.conditions.others.live_row and not search.passed
    return search.outcome if has_gap and not other[1].is_wrong else other


def other_replica(search: Search) -> Iterator[Conditions]:
    """Insert on a replica other than the program's, which then lacks the rows until it waits for them."""
    if not (cell := _cell(search)) or not search.clean.has_replicas:
        return
    engines = (definition.engine for definition in search.clean.history.initial[cell.table])
    if any(engine.endswith("MergeTree") and not engine.startswith(("Replicated", "Shared")) for engine in engines):
        return
    if search.clean.has_replicated_table:
        yield replace(search.conditions, others=replace(search.conditions.others, on_other_replica=True))


def in_flight(search: Search) -> Iterator[Conditions]:
    """Let the insert find its table and views before the statement, and commit after it or after a later one."""
    conditions, history = search.conditions, search.clean.history
    if not (cell := _cell(search)) or len(conditions.schedule) != 1:
        return
    statement, others = history.statements[cell.statement - 1], replace(conditions.others, in_flight=True)
    is_only_earlier = statement.removes_nothing and not history.uses_rows_after(statement)  # as if it came before
    if (statement.is_copy or statement.changes_definitions) and not is_only_earlier:
        yield replace(conditions, others=others)
    if search.clean.is_proxied:
        return  # see `needs_model`
    if statement in unlinking_swaps(cell.table, search.clean):
        yield replace(conditions, others=replace(others, within_swap=True))
    occurrences = dict(history.occurrences())
    if kill := kill_after_new_query(statement, history):
        until, late = (kill.shape, occurrences[kill]), replace(conditions.late, kills_requests=True)
        yield replace(conditions, others=replace(others, commits_after=until), late=late)
    for first, last in spans(cell.table, search.clean):
        if first is statement:
            yield replace(conditions, others=replace(others, commits_after=(last.shape, occurrences[last])))


def before_retry(search: Search) -> Iterator[Conditions]:
    """Lose the response to a copy that only deduplication protects. With the new rows, its retry has another id."""
    if not (cell := _cell(search)) or len(search.conditions.schedule) > 1:
        return
    history = search.clean.history
    for attempt in history.statements[cell.statement - 1].attempts:
        if ends_deduplicated_copy(history, attempt):
            lost = Injection(FAULTS["lost-response"], attempt.number, cell.statement, cell.shape, table=attempt.table)
            lag = replace(search.conditions.lag, staleness=Staleness.NONE)
            yield replace(search.conditions, schedule=(cell, lost), lag=lag)


def _cell(search: Search) -> Injection | None:
    cell = search.conditions.other_client
    return cell if cell and cell.fault.effect is Effect.LIVE_INSERT else None
