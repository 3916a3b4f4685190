"""Explain what another client did to a run, and a definition that a repeated swap has undone."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import replace
from operator import attrgetter

from clickhouse_sim.faults.catalog import Effect, Kind
from clickhouse_sim.verify.coverage import Verdict
from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.history.schedule import Injection
from clickhouse_sim.verify.history.statements import Sender, Statement
from clickhouse_sim.verify.judge.causes.remedies import on_all_servers, on_cluster, sentences, subject, sync_all
from clickhouse_sim.verify.judge.causes.repeated_statements import repeated_swap
from clickhouse_sim.verify.judge.gaps.open_inserts import spans, unlinking_swaps
from clickhouse_sim.verify.judge.judgement import Judgement
from clickhouse_sim.verify.judge.tables.definitions import MISSING_TABLE, WRONG_DEFINITION, wrong_definition
from clickhouse_sim.verify.judge.tables.live_tables import upstream, views_in
from clickhouse_sim.verify.report import Cause
from replica.api.commands import ModifyQuery

_PAUSE = "pause the writers during the migration, and state that with --live none."
_LOCK = (
    "Let a copy first insert a key into a KeeperMap table with keeper_map_strict_mode = 1, and exit if that is "
    "refused. Or give each copy its own staging tables."
)
_VIEW_FIRST = (
    "Create the view first, then {end}, and then backfill. So that no row counts twice, make the target a "
    "ReplacingMergeTree whose ORDER BY identifies each row."
)
_CUT_OFF = (
    "Create the view first, with a filter for the rows after a cut-off in the future. Once that has passed, and "
    "system.processes has no insert from before it, backfill the earlier partitions through a staging table, with "
    "REPLACE PARTITION. To verify that file, give it a cut-off that has passed."
)
_REPLACE_PARTITION = (
    "Fill an empty staging table, and copy it with REPLACE PARTITION. Deduplication stops a repeated INSERT … SELECT "
    "only while its result stays the same."
)


def other_cause(seen: Observation, clean: Observation, judgement: Judgement) -> Cause | None:
    """Return None if neither another client nor a definition is at fault."""
    reason, cell = judgement.reason, seen.conditions.other_client
    if cell and judgement.is_wrong and cell.fault.effect is Effect.SECOND_COPY:
        return _second_copy(seen, judgement)
    if reason and reason.kind == MISSING_TABLE:
        return replace(reason, explanation=sentences(reason.explanation, _failed_restart(seen)))
    if judgement.is_wrong and (pair := repeated_swap(seen)) and (definition := wrong_definition(seen, clean)):
        return _undone(pair[0], definition)
    if reason and reason.kind == WRONG_DEFINITION:
        return reason
    if not (cell and judgement.is_wrong):
        return None
    if reason and reason.kind != "assertion-failed":
        return reason
    if reason:
        why = f"{reason.explanation} Another client had inserted into {cell.table}."
        remedy = f"{reason.remedy} An assertion must allow for those rows, unless you use --live none."
        return Cause(reason.kind, why, remedy)
    return _live_insert(seen, clean, cell, judgement)


def _failed_restart(seen: Observation) -> str:
    """Return a sentence about the statement that the server refused in the last start, if there is one."""
    last = next((sent for sent in reversed(seen.history.statements) if not sent.is_of_other_client), None)
    if not (last and last.refusal and last.start):
        return ""
    return f"Each restart stops at {last.usual_label}: {last.summary().error} ({last.error})."


def _undone(first: Statement, reason: Cause) -> Cause:
    why = f"{subject(first)} was executed and then repeated, which swapped the tables back."
    remedy = (
        "Let every attempt begin with a new table, by CREATE OR REPLACE TABLE in place of IF NOT EXISTS, and never "
        "retry the swap by itself."
    )
    return Cause("repeated-exchange", sentences(why, reason.explanation), remedy)


def _second_copy(seen: Observation, judgement: Judgement) -> Cause:
    reason = judgement.reason.explanation if judgement.reason else ""
    if not seen.hits:
        return Cause(
            "second-copy", sentences("Two copies ran one after the other.", reason), "Make a rerun harmless."
        )
    why = f"A second copy ran while the first stood still after {seen.hits[0].statement.label}."
    return Cause("second-copy", sentences(why, reason or "No order of one after the other leaves these rows."), _LOCK)


def _live_insert(seen: Observation, clean: Observation, cell: Injection, judgement: Judgement) -> Cause:
    """Explain wrong rows in a run with a live insert.

    The cause says when the row came and what became of it. The remedy depends on the variant that found it, or else
    on the pattern of the program's statements.
    """
    statements = seen.history.statements
    place = next(hit.statement for hit in seen.hits if hit.injection == cell)
    insert = next(sent for sent in reversed(statements) if sent.sender is Sender.WRITER)
    is_lost = judgement.verdict is Verdict.LOST
    table = next((each.table for each in judgement.differences if each.lost), judgement.differences[0].table)
    where = f" on {insert.replica}" if seen.conditions.others.on_other_replica else ""
    moment = "during" if seen.conditions.others.in_flight else "after"
    row = f"A row that another client inserted into {cell.table}{where} {moment} {place.label}"
    if last := _last_spanned(seen):
        row = (
            f"Another client's insert into {cell.table}{where} began before {place.label} and was still open after "
            f"{last.label}. Its row"
        )
    outcome = "has other values in"
    if is_lost:
        outcome = "is missing from" if table == clean.tables.shown(cell.table) else "never reached"
    elif judgement.verdict is Verdict.DUPLICATED:
        outcome = "counts twice in"
    why = f"{row} {outcome} {table}."
    if place.error:
        why = f"{row} changed the result of its retry, which was therefore stored again in {table}."
        return Cause("changed-copy", why, _REPLACE_PARTITION)
    own = [sent for sent in statements if sent.sender is Sender.PROGRAM and not sent.error]
    if seen.conditions.others.within_swap:
        why += " For a moment, that statement unlinks the views of its tables, and inserts do not wait for it."
        return Cause("disconnected-view", why, f"No order of statements avoids that, so {_PAUSE}")
    if last and seen.conditions.late.kills_requests:
        why = (
            f"{subject(last)} failed an insert into {cell.table}{where} that had already stored its rows. After "
            f"{place.label}, its retry was not deduplicated in {table}."
        )
        return Cause("live-insert", why, f"Do not kill inserts here, but {_await_older_inserts(seen)}.")
    if last:
        return Cause("live-insert", why, _after_open_insert(seen, cell.table, place, last))
    if seen.conditions.others.on_other_replica and (cause := _on_other_replica(seen, why, own, insert)):
        return cause
    return _by_pattern(seen, clean, why, own, table, is_lost=is_lost)


def _last_spanned(seen: Observation) -> Statement | None:
    """Return the statement that the insert was to commit after, if that is a later one than its place."""
    for statement, occurrence in seen.history.occurrences():
        if (statement.shape, occurrence) == seen.conditions.others.commits_after:
            return statement
    return None


def _after_open_insert(seen: Observation, table: str, first: Statement, last: Statement) -> str:
    """Once the older inserts have ended, the rest act like short ones, which earlier runs have found to be right."""
    if swaps := unlinking_swaps(table, seen):
        return f"{subject(swaps[0])} unlinks views for a moment, so {_PAUSE}"
    changes = (span.first for span in spans(table, seen) if span.last is last)
    change = max(changes, key=attrgetter("number"), default=first)
    step = f"{_end_older_inserts(seen)}. Their writers must retry"
    if any(isinstance(command, ModifyQuery) for sent in seen.history.statements for command in sent.commands):
        step = _await_older_inserts(seen)  # see `kill_after_new_query`
    return (
        f"An insert keeps the tables and views that it found when it began. Right after {change.label}, {step}. "
        f"Otherwise {_PAUSE}"
    )


def _await_older_inserts(seen: Observation) -> str:
    return (
        f"wait until the inserts that {on_all_servers(seen, 'system.processes')} lists at that moment have ended. "
        "A file of SQL can fail with throwIf instead"
    )


def _end_older_inserts(seen: Observation) -> str:
    kill = f"end the running inserts with KILL QUERY{on_cluster(seen)} WHERE query_kind = 'Insert' SYNC"
    if not on_cluster(seen):
        return f"{kill} (since 26.10, add SETTINGS kill_throw_if_noop = 0)"
    return f"{kill}, and synchronize the replicas"


def _on_other_replica(seen: Observation, why: str, own: Sequence[Statement], insert: Statement) -> Cause | None:
    """Explain a live insert that is wrong only on another replica: by a stale read, or by DDL on one server.

    The same insert was right on the program's replica. A read counts only after the next change of a definition,
    because a wait helps only once later rows take another way.
    """
    moment = seen.hits[0].statement.number if seen.conditions.others.in_flight else insert.number
    switch = next((sent.number for sent in own if sent.number >= moment and sent.changes_definitions), math.inf)
    for read in (sent for sent in own if sent.number > switch):
        for table, missing in read.stale.items():
            if insert in missing:
                remedy = f"Run {sync_all(seen, table)} right before that statement."
                if seen.is_cloud:
                    remedy = "Set select_sequential_consistency = 1 for that statement."
                return Cause("stale-read", f"{why} {read.replica} had not fetched it for {read.label}.", remedy)
    for change in own:
        if change.changes_definitions and insert.replica not in change.servers and not change.uses_keeper:
            remedy = f"Add{on_cluster(seen)} to every statement that changes a table or view."
            return Cause(
                "local-ddl",
                f"{why} {subject(change)} ran only on {change.replica}.",
                remedy,
                statement=change.usual_number,
            )
    return None


def _by_pattern(
    seen: Observation, clean: Observation, why: str, own: Sequence[Statement], table: str, *, is_lost: bool
) -> Cause:
    """Choose the remedy by what the program does to the table that differs."""
    initial, final = clean.history.initial, clean.tables.definitions
    old = [view for view in views_in(initial) if view.target in upstream(table, initial)]
    new = [view for view in views_in(final) if view.target in upstream(table, final)]
    copies = [sent for sent in own if sent.is_copy]
    dropped = [view for view in old if any(sent.kind is Kind.DDL and sent.names(view.name) for sent in own)]
    if dropped and new and not copies:
        remedy = (
            f"Change the view in one step: ALTER TABLE {dropped[0].name}{on_cluster(seen)} MODIFY QUERY … "
            f"If that cannot express the change, {_PAUSE}"
        )
        return Cause("recreated-view", why, remedy)
    if copies and not old and new:
        target = clean.tables.contents.get(table)
        is_grouped = any(view.is_grouped for view in new) or bool(target and target.roles.totals)
        remedy = _CUT_OFF if is_grouped else _VIEW_FIRST.format(end=_end_older_inserts(seen))
        return Cause("backfill-gap" if is_lost else "backfill-overlap", why, remedy)
    if copies and is_lost:
        remedy = f"A view that forwards new rows misses some during the swap, so {_PAUSE}"
        if old:
            remedy = f"Rebuild only partitions that no longer get rows, with REPLACE PARTITION. Otherwise {_PAUSE}"
        return Cause("missed-by-copy", why, remedy)
    remedy = f"Change how new rows are stored first, and the old rows last. In between, {_await_older_inserts(seen)}."
    return Cause("live-insert", why, f"{remedy} Otherwise {_PAUSE}")
