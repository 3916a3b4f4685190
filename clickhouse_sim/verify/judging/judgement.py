"""Give a run with faults its verdict. A run passes only if nothing stands in the way."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace

from clickhouse_sim.verify.judging.causes import (
    cause_in_other_shard,
    cause_of_duplicates,
    cause_of_loss,
    unconfirmed_loss,
)
from clickhouse_sim.verify.judging.request_causes import still_running, unread_error
from clickhouse_sim.verify.judging.retries import was_stored_by_retry
from clickhouse_sim.verify.judging.safer_model import reliance
from clickhouse_sim.verify.judging.shard_causes import scattered_rows, shared_flush, unsent_rows
from clickhouse_sim.verify.judging.side_tables import SideWrites, side_writes
from clickhouse_sim.verify.judging.statement_causes import (
    abandoned_statement,
    deleted_before_retry,
    interrupted_create,
    left_behind,
    missed_local_write,
    possible_local_state,
    repeated_statement,
    repeated_update,
    staging_tables,
    stale_cause,
    started_over,
)
from clickhouse_sim.verify.report import Cause, Difference, Verdict
from clickhouse_sim.verify.run.observation import Observation
from clickhouse_sim.verify.tables.comparison import Keys, differences, unchecked_totals
from clickhouse_sim.verify.tables.contents import Tables

_UNEXPLAINED = Cause(
    "unexplained",
    "The rows differ from those of the run without faults, and no known cause fits.",
    "Compare the statements of this run with the sample rows. --html and --format json list all of them.",
)
_CHANGED_ROWS = ("changed-value", "rebuilt-batch")
_ABANDONED = ("ignored-error", "unknown-status", "dropped-in-outage", "gave-up")


@dataclass(frozen=True, slots=True)
class Judgement:
    verdict: Verdict
    cause: Cause | None = None
    differences: Sequence[Difference] = ()
    error_logs: Sequence[str] = ()  # tables that were not compared
    is_due_to_lag: bool = False  # the program finishes if replicas do not lag

    @property
    def kind(self) -> str:
        return self.cause.kind if self.cause else ""

    @property
    def passed(self) -> bool:
        return self.verdict is Verdict.EXACTLY_ONCE

    @property
    def is_unfinished(self) -> bool:
        """True if the program did not get as far as a result that can be compared."""
        return self.verdict is Verdict.GAVE_UP or self.kind in ("timeout", "not-fired")


PASSED = Judgement(Verdict.EXACTLY_ONCE)


def inconclusive(kind: str, explanation: str, remedy: str, found: Sequence[Difference] = ()) -> Judgement:
    return Judgement(Verdict.INCONCLUSIVE, Cause(kind, explanation, remedy), found)


def judge_stated(seen: Observation) -> Judgement:
    """Judge the tables by `--expect` and `--assert` alone."""
    found, failed = seen.stated.differences, seen.stated.failed
    if not (found or failed):
        return PASSED
    if not found:
        remedy = "Follow the statements of this run to the rows that the assertion rejects."
        return Judgement(Verdict.WRONG, Cause("assertion-failed", " ".join(failed), remedy))
    why = " ".join([f"{found[0].table} does not have the rows of its --expect file.", *failed])
    cause = Cause("unexpected-rows", why, "Compare the sample rows with the program's input and with the file.")
    if any(each.lost for each in found):
        return Judgement(Verdict.LOST, cause, found)
    return Judgement(Verdict.DUPLICATED if any(each.duplicated for each in found) else Verdict.WRONG, cause, found)


def judge_fault(seen: Observation, clean: Observation, keys: Keys) -> Judgement:
    if stuck := unfinished(seen):
        return stuck
    found = list(differences(clean.tables, seen.tables, keys))
    found += [each for each in seen.stated.differences if each.table not in {other.table for other in found}]
    if not (found or seen.trial.faults.hits or any(each.is_lag for each in seen.trial.conditions.schedule)):
        why = "The fault did not fire, because the program's statements differed from those without faults."
        return inconclusive(
            "not-fired", why, "Make the program send the same batches in the same order in every run."
        )
    left = list(differences(Tables({}, {}), seen.leftovers, {}))
    side = side_writes(seen, clean, [*found, *left], keys)
    own = [each for each in found if each.table not in side.tables]
    judgement = _judge_differences(seen, clean, keys, own)
    if judgement.verdict.exit_code == 1 and (overtaken := still_running(seen)):
        judgement = replace(judgement, cause=overtaken)
    if side.is_error_log:
        judgement = replace(judgement, error_logs=side.tables)
    else:
        added = [each.as_added() for each in (*found, *left) if each.table in side.tables]
        judgement = replace(_with_side_writes(judgement, side, seen, clean, added), differences=[*own, *added])
    stated = judge_stated(seen)
    if judgement.verdict in (Verdict.EXACTLY_ONCE, Verdict.INCONCLUSIVE) and not stated.passed:
        return replace(stated, differences=stated.differences or judgement.differences)
    return judgement


def _with_side_writes(
    judgement: Judgement, side: SideWrites, seen: Observation, clean: Observation, added: Sequence[Difference]
) -> Judgement:
    """Revise the judgement of the other tables. Rows in a dead-letter table are not lost silently."""
    tables, target = ", ".join(side.tables), side.batch
    if target and not was_stored_by_retry(target, seen, clean):
        lost = sum(each.lost for each in judgement.differences if each.table == seen.tables.shown(target.table))
        is_kept = lost <= max(target.block.num_rows, *(each.added for each in added))
        if is_kept and (judgement.passed or judgement.kind in _ABANDONED):
            why = f"After {target.error or 'a late response'}, the program wrote insert {target.number} to {tables}."
            if judgement.passed:
                why += " The insert had been stored, so its rows are now in both places."
            remedy = (
                "Retry the same insert first, and keep dead letters for rejected data. A failed insert may have been "
                "stored, so replay it with its original insert_deduplication_token, within the deduplication window."
            )
            return Judgement(Verdict.GAVE_UP, Cause("dead-letter", why, remedy))
    if not judgement.passed:
        return judgement
    if target and side.unused:
        why = f"The retry of insert {target.number} succeeded, but the program also left its rows in {tables}."
        return inconclusive("dead-letter", why, "Write a dead letter only after the last attempt, or remove it.")
    why = f"{tables} got more rows than without the fault, from inserts that do not repeat earlier ones."
    return inconclusive("added-rows", why, "If they record failures, write them to a table of their own.")


def _judge_differences(seen: Observation, clean: Observation, keys: Keys, found: Sequence[Difference]) -> Judgement:
    if found and (moved := cause_in_other_shard(seen, clean, {each.table for each in found} | staging_tables(seen))):
        is_lost = any(each.lost for each in found) and not seen.exit.status
        if is_lost or not seen.exit.status or any(each.duplicated for each in found):
            return Judgement(Verdict.LOST if is_lost else Verdict.DUPLICATED, moved, found)
    duplicated = {each.table for each in found if each.duplicated}
    duplication = None
    if duplicated:
        duplication = cause_of_duplicates(seen, clean, duplicated)
        duplication = duplication or cause_of_duplicates(seen, clean, staging_tables(seen), only_stored=True)
    if seen.exit.status and not duplication:
        return Judgement(Verdict.GAVE_UP, interrupted_create(seen) or _gave_up(seen), found)
    if seen.exit.status:
        return Judgement(Verdict.DUPLICATED, duplication, found)
    if not found:
        return _judge_equal_tables(seen, clean, keys)
    lost = {each.table for each in found if each.lost}
    repeated = repeated_statement(seen, clean, is_changed=any(each.changed for each in found))
    loss = loss_after_faults(seen, clean, found)
    local = missed_local_write(seen)
    otherwise = left_behind(seen) or local or started_over(seen, clean) or scattered_rows(seen, found) or _UNEXPLAINED
    if lost or (loss and not duplicated):
        cause = deleted_before_retry(seen, lost) or repeated or shared_flush(seen, lost, is_lost=True)
        cause = cause or interrupted_create(seen) or loss or deleted_before_retry(seen)
        return Judgement(Verdict.LOST, cause or otherwise, found)
    if local and duplication and duplication.kind in _CHANGED_ROWS:  # either one may have changed the retry
        duplication = Cause(
            local.kind, f"{local.explanation} {duplication.explanation}", f"{local.remedy} {duplication.remedy}"
        )
    if duplicated:
        return Judgement(Verdict.DUPLICATED, repeated or duplication or loss or otherwise, found)
    if repeated:
        return Judgement(
            Verdict.DUPLICATED if repeated.kind == "repeated-mutation" else Verdict.LOST, repeated, found
        )
    if update := repeated_update(seen):
        return Judgement(Verdict.DUPLICATED, update, found)
    if deleted := deleted_before_retry(seen, {each.table for each in found}):
        return Judgement(Verdict.LOST, deleted, found)
    if local:
        return Judgement(Verdict.LOST, local, found)
    why = f"{found[0].table} has the right number of rows, but some have other values than without the fault."
    if possible := possible_local_state(seen):
        remedy = f"Check whether the values that differ come from it. If so: {possible.remedy}"
        return inconclusive("changed-rows", f"{why} {possible.explanation}", remedy, found)
    remedy = (
        "Retry with the same values. Only if the columns that differ do not matter, such as the number of an "
        "attempt, name the others with --key."
    )
    if found[0].table in keys:
        remedy = "Retry with the same values, and do not let a retry replace a later update of its rows."
    return inconclusive("changed-rows", why, remedy, found)


def loss_after_faults(
    seen: Observation, clean: Observation, found: Sequence[Difference] | None = None
) -> Cause | None:
    """Return how a fault made the program leave something out. With `found`, it must fit these differences."""
    if cause := unconfirmed_loss(seen.attempts):
        return cause
    for hit in seen.trial.faults.hits:
        if hit.attempt and found is not None:
            own = seen.tables_written([hit.attempt]) | clean.tables_written(
                clean.attempts[hit.inserts - 1 : hit.inserts]
            )
            if not any(each.table in own or each.missing_sample for each in found):
                continue  # the insert was stored, although the program did not learn of it
        if cause := abandoned_statement(seen, hit) or cause_of_loss(seen, clean, hit):
            return (unread_error(hit) or cause) if cause.kind == "ignored-error" else cause
    return None


def _judge_equal_tables(seen: Observation, clean: Observation, keys: Keys) -> Judgement:
    for table, column in unchecked_totals(clean.tables, seen.tables, keys):
        why = (
            f"{table} received other rows than without the fault. Its total `{column}` may be wrong, but cannot "
            "be compared because it differs in every run."
        )
        return inconclusive(
            "unchecked-total", why, "Add a column that counts the rows, or make the total repeatable."
        )
    relied = next(filter(None, (reliance(seen.history, hit) for hit in seen.trial.faults.hits)), None)
    return Judgement(Verdict.INCONCLUSIVE, relied) if relied else PASSED


def _gave_up(seen: Observation) -> Cause:
    why = f"The program exited with status {seen.exit.status}"
    failed = [each for each in seen.history.statements if each.error]
    if failed and failed[-1].refusal:
        why += f" after the server refused {failed[-1].label}: {failed[-1].summary().error} ({failed[-1].error})"
    elif hits := seen.trial.faults.hits:
        why += f" after {hits[-1].statement.error or 'the fault'} at {hits[-1].place}"
    if failed and failed[-1].refusal and failed[-1].stale:
        stale = stale_cause(seen)
        return Cause("gave-up", f"{why}. {stale.explanation}", stale.remedy)
    if seen.exit.restarts:
        remedy = "Make each statement safe to repeat, as with IF NOT EXISTS, so that a restart can finish the work."
        return Cause("gave-up", f"{why}, and restarts did not help.", remedy)
    remedy = (
        "Retry the same statement after an error. If a scheduler or supervisor runs the program again, use --restart "
        "to judge what it leaves then."
    )
    return Cause("gave-up", f"{why}.", remedy)


def unfinished(seen: Observation) -> Judgement | None:
    """Return the judgement of a run whose tables cannot be compared."""
    if views := seen.trial.refreshable_views:
        return inconclusive(
            "refreshable-view",
            f"The view {views[0]} refreshes by the clock and after each restart, so runs cannot be compared.",
            "Leave it out of the schema and the program. To verify its query, run it as INSERT … SELECT.",
        )
    if seen.exit.status is None:
        why = f"The program or a process that it started was still running after {seen.exit.seconds:.0f} s."
        if seen.exit.left_running:
            why += f" Left running: {', '.join(seen.exit.left_running)}."
        remedy = (
            "Make all its processes exit when the input ends, or raise --timeout. For a daemon, use --until-idle, or "
            "--until if it never stops writing, and let it exit on SIGTERM."
        )
        return inconclusive("timeout", why, remedy)
    if seen.has_late_inserts:
        return inconclusive(
            "late-insert",
            "An insert arrived after the program and the processes that could be followed had exited.",
            "Run the loader in the foreground, or make the command wait for it.",
        )
    if unsent := unsent_rows(seen):
        return Judgement(Verdict.LOST, unsent)
    if seen.problem:
        why = f"The tables could not be compared: {seen.problem}."
        return inconclusive(
            "not-settled", why, "Check that the program leaves no queue stopped and no mutation failing."
        )
    return None
