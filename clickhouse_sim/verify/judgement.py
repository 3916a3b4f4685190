"""Give each run its verdict. A run passes only if nothing stands in the way."""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from dataclasses import dataclass, replace

from clickhouse_sim.faults.catalog import Fault
from clickhouse_sim.verify.attempts import Attempt
from clickhouse_sim.verify.causes import (
    cause_of_duplicates,
    cause_of_loss,
    deleted_before_retry,
    dropped_inserts,
    unconfirmed_loss,
)
from clickhouse_sim.verify.comparison import Keys, differences, diverged, unchecked_totals, varying_columns
from clickhouse_sim.verify.observation import Observation
from clickhouse_sim.verify.report import Cause, Difference, Verdict
from clickhouse_sim.verify.retries import was_stored_by_retry
from clickhouse_sim.verify.safer_model import reliance
from clickhouse_sim.verify.side_tables import SideWrites, side_writes
from replica.api.errors import CannotReadAllData

_UNEXPLAINED = Cause(
    "unexplained",
    "The program sent other inserts after the fault than without it.",
    "Compare the inserts of this run, which --html and --format json list, with the sample rows.",
)


@dataclass(frozen=True, slots=True)
class Judgement:
    verdict: Verdict
    cause: Cause | None = None
    differences: Sequence[Difference] = ()
    error_logs: Sequence[str] = ()  # tables that were not compared


PASSED = Judgement(Verdict.EXACTLY_ONCE)


def inconclusive(kind: str, explanation: str, remedy: str, found: Sequence[Difference] = ()) -> Judgement:
    return Judgement(Verdict.INCONCLUSIVE, Cause(kind, explanation, remedy), found)


def judge_clean(seen: Observation) -> Judgement:
    """Judge a run without faults by itself."""
    if unfinished := _unfinished(seen):
        return unfinished
    errors = [f" An INSERT failed: {each.message} ({each.name})." for each in seen.failed_inserts[:1]]
    if seen.exit.status:
        why = f"The program exited with status {seen.exit.status} although there was no fault.{''.join(errors)}"
        return inconclusive("program-failed", why, "See its output. If it needs tables, pass them with --schema.")
    if errors:
        why = f"The program exited with status 0, but not all of its rows may be stored.{errors[0]}"
        remedy = "Make every insert succeed when there is no fault."
        if isinstance(seen.failed_inserts[0], CannotReadAllData):
            remedy += " The data also ends early if the client disconnects after a timeout or an error of its own."
        return inconclusive("failed-insert", why, remedy)
    if cause := unconfirmed_loss(seen.trial.attempts):
        return Judgement(Verdict.LOST, cause)
    if seen.has_abandoned_insert:
        return inconclusive(
            "client-timeout",
            "The program stopped waiting for the response to an insert although there was no fault. "
            "Its retries cannot be distinguished from the rows that it means to store.",
            "Make it wait for each response: raise the client's timeout, or run on a less busy machine.",
        )
    if dropped := list(dropped_inserts(seen, retries_expected=False)):
        return Judgement(
            Verdict.LOST,
            dropped[0][0],
            [
                _total(table, [each for _, each in dropped], seen)
                for table in dict.fromkeys(each.table for _, each in dropped)
            ],
        )
    if not seen.trial.attempts:
        return inconclusive(
            "no-inserts",
            "The program inserted nothing.",
            "Make it connect to $CLICKHOUSE_URL or $CLICKHOUSE_NATIVE_PORT, or use --port or --native-port, "
            "and keep any record of its progress in "
            "$CHSIM_STATE_DIR.",
        )
    if not any(each.rows for each in seen.tables.contents.values()):
        return inconclusive(
            "no-rows", "All tables are empty after the run.", "Do not drop or expire the inserted rows."
        )
    return PASSED


def _total(table: str, dropped: Sequence[Difference], seen: Observation) -> Difference:
    own = [each for each in dropped if each.table == table]
    parts = (part for each in seen.trial.attempts for name, part in each.parts() if seen.tables.shown(name) == table)
    sent, lost = sum(part.rows for part in parts), sum(each.lost for each in own)
    return Difference(table, (), own[0].columns, sent, sent - lost, lost, missing_sample=own[0].missing_sample)


def judge_repetition(first: Observation, again: Observation, keys: Keys) -> Judgement:
    """Judge another run without faults, which must store the same rows as the first."""
    if (alone := judge_clean(again)) is not PASSED:
        return alone
    if not (found := list(differences(first.tables, again.tables, keys))):
        return PASSED
    if apart := list(diverged(first.tables, keys)):
        return inconclusive(
            "replicas-differ",
            f"The replicas of {apart[0].table} have different rows although there was no fault.",
            "Give them the same ZooKeeper path: it must not contain {replica}, and with {uuid} the table must be "
            "created ON CLUSTER. Do not stop their queues.",
            apart,
        )
    places, options = [], []
    for table, columns in {each.table: each.columns for each in found}.items():
        varying = [name for name in varying_columns(table, first.tables, again.tables) if name in columns]
        stable = ",".join(name for name in columns if name not in varying)
        places.append(table + f" ({', '.join(f'`{name}`' for name in varying)})" * bool(varying))
        options += ["--key", f"{table}={stable}"] if varying and stable else []
    remedy = "Make the program read the same input in every run."
    if options:
        remedy = f"Name the columns that identify a row, for example with {shlex.join(options)}."
    why = f"Two runs without faults left different rows in {', '.join(places)}."
    return inconclusive("not-repeatable", why, remedy, found)


def judge_fault(seen: Observation, clean: Observation, keys: Keys) -> Judgement:
    if unfinished := _unfinished(seen):
        return unfinished
    injection, target = seen.trial.injection, seen.trial.target
    if injection is None or target is None or not seen.trial.fired:
        why = "The fault did not fire, because the program's inserts differed from those of the run without faults."
        return inconclusive(
            "not-fired", why, "Make the program send the same batches in the same order in every run."
        )
    found = list(differences(clean.tables, seen.tables, keys))
    side = side_writes(seen, clean, found)
    own = [each for each in found if each.table not in side.tables]
    judgement = _judge_differences(seen, clean, keys, own, injection.fault, target)
    if not side.tables:
        return judgement
    if side.is_error_log:
        return replace(judgement, error_logs=side.tables)
    added = [each.as_added() for each in found if each.table in side.tables]
    judgement = _with_side_writes(judgement, side, seen, clean, target, added)
    return replace(judgement, differences=[*own, *added])


def _with_side_writes(
    judgement: Judgement,
    side: SideWrites,
    seen: Observation,
    clean: Observation,
    target: Attempt,
    added: Sequence[Difference],
) -> Judgement:
    """Revise the judgement of the other tables. Rows in a dead-letter table are not lost silently."""
    tables, kind = ", ".join(side.tables), judgement.cause.kind if judgement.cause else ""
    passed = judgement.verdict is Verdict.EXACTLY_ONCE
    lost = sum(each.lost for each in judgement.differences if each.table == seen.tables.shown(target.table))
    is_kept = side.has_batch and lost <= max(target.block.num_rows, *(each.added for each in added))
    is_abandoned = not was_stored_by_retry(target, seen, clean)
    if is_kept and is_abandoned and (passed or kind in ("ignored-error", "unknown-status", "gave-up")):
        why = f"After {target.error or 'a late response'}, the program wrote insert {target.number} to {tables}."
        if passed:
            why += " The insert had been stored, so its rows are now in both places."
        remedy = (
            "Retry the same insert first, and keep dead letters for rejected data. A failed insert may have been "
            "stored, so replay it with its original insert_deduplication_token, within the deduplication window."
        )
        return Judgement(Verdict.GAVE_UP, Cause("dead-letter", why, remedy))
    if not passed:
        return judgement
    if side.has_batch and side.unused:
        why = f"The retry of insert {target.number} succeeded, but the program also left its rows in {tables}."
        return inconclusive("dead-letter", why, "Write a dead letter only after the last attempt, or remove it.")
    why = f"{tables} got more rows than without the fault, from inserts that do not repeat earlier ones."
    return inconclusive("added-rows", why, "If they record failures, write them to a table of their own.")


def _judge_differences(
    seen: Observation, clean: Observation, keys: Keys, found: Sequence[Difference], fault: Fault, target: Attempt
) -> Judgement:
    duplicated = {each.table for each in found if each.duplicated}
    duplication = cause_of_duplicates(seen, clean, target, fault.effect, duplicated) if duplicated else None
    if seen.exit.status and not duplication:
        why = (
            f"The program exited with status {seen.exit.status} after {target.error or 'the fault'} at insert "
            f"{target.number}."
        )
        remedy = "Retry the same insert after an error. If a supervisor restarts the program, verify that command."
        return Judgement(Verdict.GAVE_UP, Cause("gave-up", why, remedy), found)
    if not found:
        for table, column in unchecked_totals(clean.tables, seen.tables, keys):
            why = (
                f"{table} received other rows than without the fault. Its total `{column}` may be wrong, but cannot "
                "be compared because it differs in every run."
            )
            return inconclusive(
                "unchecked-total", why, "Add a column that counts the rows, or make the total repeatable."
            )
        relied = reliance(seen.trial, target, fault)
        return Judgement(Verdict.INCONCLUSIVE, relied) if relied else PASSED
    loss = None if seen.exit.status else cause_of_loss(seen, clean, target, fault.effect)
    own = seen.tables_written([target]) | clean.tables_written(
        clean.trial.attempts[target.number - 1 : target.number]
    )
    if not any(each.table in own or each.missing_sample for each in found):
        loss = None  # the insert was stored, although the program did not learn of it
    if (any(each.lost for each in found) and not seen.exit.status) or (loss and not duplication):
        loss = loss or deleted_before_retry(seen, {each.table for each in found if each.lost})
        return Judgement(Verdict.LOST, loss or _UNEXPLAINED, found)
    if duplicated:
        return Judgement(Verdict.DUPLICATED, duplication or _UNEXPLAINED, found)
    why = f"{found[0].table} has the right number of rows, but some have other values than without the fault."
    remedy = "If that is intended, name the identifying columns with --key."
    if found[0].table in keys:
        remedy = "Retry with the same values, and do not let a retry replace a later update of its rows."
    return inconclusive("changed-rows", why, remedy, found)


def _unfinished(seen: Observation) -> Judgement | None:
    if seen.exit.status is None:
        why = f"The program or a process that it started was still running after {seen.exit.seconds:.0f} s."
        if seen.exit.left_running:
            why += f" Left running: {', '.join(seen.exit.left_running)}."
        return inconclusive("timeout", why, "Make all its processes exit when the input ends, or raise --timeout.")
    if seen.has_late_inserts:
        return inconclusive(
            "late-insert",
            "An insert arrived after the program and the processes that could be followed had exited.",
            "Run the loader in the foreground, or make the command wait for it.",
        )
    if seen.problem:
        why = f"The tables could not be compared: {seen.problem}."
        return inconclusive(
            "not-settled", why, "Check that the program leaves no queue stopped and no mutation failing."
        )
    return None
