"""Judge a run with faults: it is right only if a fault fired, the program finished and the tables match."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, replace

from clickhouse_sim.faults.catalog import Kind
from clickhouse_sim.verify.coverage import Verdict
from clickhouse_sim.verify.history.attempts import total_rows
from clickhouse_sim.verify.history.observation import Exit, Observation
from clickhouse_sim.verify.history.tables import Tables
from clickhouse_sim.verify.judge.dropped_inserts import reliance_on_flush
from clickhouse_sim.verify.judge.gaps.proxy_limits import unshown_part
from clickhouse_sim.verify.judge.gaps.safer_model import (
    reliance_on_kept_copies,
    reliance_on_logs,
    reliance_on_unmerged_part,
)
from clickhouse_sim.verify.judge.retries import was_stored_by_retry
from clickhouse_sim.verify.judge.stated import failed_checks, stated_differences
from clickhouse_sim.verify.judge.tables.comparison import Keys, differences, has_copies, unchecked_totals
from clickhouse_sim.verify.judge.tables.definitions import missing_table, wrong_definition
from clickhouse_sim.verify.judge.tables.side_tables import SideWrites, is_start_log, side_writes
from clickhouse_sim.verify.report import Cause, Difference
from replica.api.commands import Mutate, PartitionCommand, RenameTable


@dataclass(frozen=True, slots=True)
class Judgement:
    """`reason` is set where the verdict does not come from a comparison of rows. `gap` is the name of a gap."""

    verdict: Verdict
    reason: Cause | None = None
    differences: Sequence[Difference] = ()
    gap: str = ""
    error_logs: Sequence[str] = ()  # tables that were not compared
    start_logs: Sequence[str] = ()  # tables that may have rows from each start
    is_due_to_lag: bool = False  # the run ends better if replicas do not lag
    is_due_to_uncertain_part: bool = False  # it ends better if no statement reads a part that was not committed
    is_due_to_order: bool = False  # it ends better if reads return their rows in the usual order
    is_due_to_clock: bool = False  # it ends better if its retries come in another second

    @property
    def passed(self) -> bool:
        return self.verdict is Verdict.EXACTLY_ONCE

    @property
    def is_wrong(self) -> bool:
        return self.verdict.exit_code == 1


PASSED = Judgement(Verdict.EXACTLY_ONCE)


def inconclusive(kind: str, explanation: str, remedy: str, found: Sequence[Difference] = ()) -> Judgement:
    return Judgement(Verdict.INCONCLUSIVE, Cause(kind, explanation, remedy), found, kind)


NOT_FIRED = inconclusive(
    "not-fired",
    "The fault did not fire, because the statements or files differed from those without faults.",
    "Make the program send the same batches in the same order in every run.",
)


def judge_stated(seen: Observation) -> Judgement:
    """Judge the tables by `--expect` and `--assert` alone."""
    found, failed = stated_differences(seen.stated), failed_checks(seen.stated)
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
    """Compare a run with the one without faults, and then with `--expect` and `--assert`.

    Logs of starts and errors are left out of the comparison, and dead letters are judged apart from the other tables.
    """
    stuck = unfinished(seen)
    if stuck and not (stuck.gap == "timeout" and seen.exit.timed_out_at):
        return stuck
    found = list(differences(clean.tables, seen.tables, keys))
    start_logs = [difference.table for difference in found if is_start_log(difference, seen, clean, keys)]
    found = [difference for difference in found if difference.table not in start_logs]
    differing = {difference.table for difference in found}
    found += [stated for stated in stated_differences(seen.stated) if stated.table not in differing]
    left = list(differences(Tables({}, {}), seen.leftovers, {}))
    is_beside_other = all(hit.injection.fault.adds_client for hit in seen.hits)  # nothing has failed
    side = SideWrites() if is_beside_other else side_writes(seen, clean, [*found, *left], keys)
    own = [difference for difference in found if difference.table not in side.tables]
    judgement = replace(_judge_tables(seen, clean, keys, own), start_logs=start_logs)
    if side.is_error_log:
        judgement = replace(judgement, error_logs=side.tables)
    else:
        added = [difference.as_added() for difference in (*found, *left) if difference.table in side.tables]
        judgement = replace(_with_side_writes(judgement, side, seen, clean, added), differences=[*own, *added])
    stated = PASSED if judgement.gap in ("timeout", "driver-failed") else judge_stated(seen)
    if judgement.verdict in (Verdict.EXACTLY_ONCE, Verdict.INCONCLUSIVE) and not stated.passed:
        return replace(stated, differences=stated.differences or judgement.differences)
    return judgement


def _judge_tables(seen: Observation, clean: Observation, keys: Keys, found: Sequence[Difference]) -> Judgement:
    """Judge a run by the differences in its tables, other than side tables."""
    is_cut_short = _is_cut_short(seen, clean, found)
    # Rows may then be missing or on their way, but none may be there twice.
    if seen.exit.status or is_cut_short or seen.exit.driver_failure:
        duplicated = (difference.table for difference in found if difference.duplicated)
        if any(has_copies(table, clean.tables, seen.tables, keys) for table in duplicated):
            return Judgement(Verdict.DUPLICATED, None, found)
        if is_cut_short:
            return _timeout(seen.exit)
        if not seen.exit.status:
            return failed_driver(seen.exit)
        if missing := missing_table(seen, clean):
            return Judgement(Verdict.LOST, missing, found)
        return Judgement(Verdict.GAVE_UP, None, found, "restart-failed" if seen.exit.restarts else "gave-up")
    if any(difference.lost for difference in found):
        return Judgement(Verdict.LOST, None, found)
    if any(difference.duplicated for difference in found):
        return Judgement(Verdict.DUPLICATED, None, found)
    if found:
        return Judgement(_verdict_of_changed_values(seen, clean), None, found)
    if cause := wrong_definition(seen, clean):
        return Judgement(Verdict.WRONG, cause)
    return _judge_right_rows(seen, clean, keys)


def _judge_right_rows(seen: Observation, clean: Observation, keys: Keys) -> Judgement:
    """Pass a finished run with the right rows, unless it tested nothing or may be right only on the model."""
    has_fired = len(seen.hits) > len(seen.history.missed)
    if not (has_fired or any(injection.is_lag for injection in seen.conditions.schedule)):
        return NOT_FIRED
    for table, column in unchecked_totals(clean.tables, seen.tables, keys):
        why = (
            f"{table} received other rows than without the fault. Its total `{column}` may be wrong, but cannot "
            "be compared because it differs in every run."
        )
        return inconclusive(
            "unchecked-total", why, "Add a column that counts the rows, or make the total repeatable."
        )
    reliances = [
        unshown_part(seen),
        reliance_on_unmerged_part(seen),
        reliance_on_flush(seen),
        reliance_on_logs(seen.history, "this run"),
    ]
    reliances += [reliance_on_kept_copies(seen), reliance_on_logs(clean.history, "the run without faults")]
    relied = next(filter(None, reliances), None)
    return Judgement(Verdict.INCONCLUSIVE, relied, gap=relied.kind) if relied else PASSED


def failed_driver(exit: Exit) -> Judgement:
    remedy = (
        "Let the driver repeat each request to 127.0.0.1:$CHSIM_PORT until it is accepted, also while the program "
        "starts and after a closed connection or an error."
    )
    return inconclusive("driver-failed", exit.driver_failure, remedy)


def _is_cut_short(seen: Observation, clean: Observation, found: Sequence[Difference]) -> bool:
    """Return True if a daemon was still at work after its time was up. Heartbeats and polls are not work."""
    if seen.exit.status is None:
        return True
    if not seen.exit.timed_out_at:
        return False
    tables = {difference.table for difference in found} | clean.staging_tables()
    for statement in seen.history.statements:
        if (statement.ended or math.inf) > seen.exit.timed_out_at and statement.started < seen.exit.stopped_at:
            stored = seen.tables_written(attempt for attempt in statement.attempts if any(attempt.stored()))
            if statement.error or statement.kind is Kind.CHANGE or stored & tables:
                return True
    return False


def _timeout(exit: Exit) -> Judgement:
    if exit.timed_out_at:
        why = f"The daemon had not finished its writes after {exit.seconds:.0f} s."
        return inconclusive("timeout", why, "If it never stops writing, use --until. Otherwise raise --timeout.")
    why = f"The program or a process that it started was still running after {exit.seconds:.0f} s."
    if exit.left_running:
        why += f" Left running: {', '.join(exit.left_running)}."
    if exit.stopped_at:
        return inconclusive("timeout", why, "Let the daemon exit on SIGTERM, or raise --timeout.")
    remedy = "Make all its processes exit when the input ends, or raise --timeout. For a daemon, use --until-idle."
    return inconclusive("timeout", why, remedy)


def _verdict_of_changed_values(seen: Observation, clean: Observation) -> Verdict:
    """Duplicated if more was applied, lost after a missed write or a stale read, and otherwise just wrong."""
    unused = clean.tables.contents.keys() - clean.tables_written(clean.attempts)  # such as a log of errors
    ours, usual = _applied(seen, unused), _applied(clean, unused)
    if ours["rows"] > usual["rows"] or ours["updates"] > usual["updates"]:
        return Verdict.DUPLICATED
    is_behind = any(statement.stale or statement.local_reads for statement in seen.history.statements)
    return Verdict.LOST if is_behind or ours != usual else Verdict.WRONG


def _applied(seen: Observation, ignored: set[str]) -> Counter[str]:
    stored = (stored for attempt in seen.attempts for stored in attempt.stored())
    applied = Counter(rows=total_rows(part for table, part in stored if seen.tables.shown(table) not in ignored))
    for statement in seen.history.statements:
        changes = sum(isinstance(command, Mutate | PartitionCommand | RenameTable) for command in statement.commands)
        applied["updates" if statement.is_update else "others"] += changes
    return applied


def _with_side_writes(
    judgement: Judgement, side: SideWrites, seen: Observation, clean: Observation, added: Sequence[Difference]
) -> Judgement:
    """Revise the judgement of the other tables. Rows in a dead-letter table are not lost silently."""
    tables = ", ".join(side.tables)
    if dead := [batch for batch in side.batches if not was_stored_by_retry(batch, seen, clean)]:
        kept = max(sum(batch.block.num_rows for batch in dead), *(difference.added for difference in added))
        targets = {batch.table for batch in dead}
        fed = clean.tables_written(attempt for attempt in clean.attempts if attempt.table in targets)
        if all(d.table in fed and d.lost <= kept and not d.duplicated for d in judgement.differences):
            why = (
                f"After {dead[0].error or 'a late response'}, the program wrote insert {dead[0].number} to {tables}."
            )
            if judgement.passed:
                why += " The insert had been stored, so its rows are now in both places."
            remedy = (
                "Retry the same insert first, and keep dead letters for rejected data. A failed insert may have been "
                "stored, so replay it with its original insert_deduplication_token, within the deduplication window."
            )
            return Judgement(Verdict.GAVE_UP, Cause("dead-letter", why, remedy), gap="dead-letter")
    if not judgement.passed:
        return judgement
    if side.batches and side.unused:
        why = (
            f"The retry of insert {side.batches[0].number} succeeded, but the program also left its rows in {tables}."
        )
        return inconclusive("dead-letter", why, "Write a dead letter only after the last attempt, or remove it.")
    why = f"{tables} got more rows than without the fault, from inserts that do not repeat earlier ones."
    remedy = "If they record failures, write them to a table of their own. Otherwise they are wrong rows."
    return inconclusive("added-rows", why, remedy)


def unfinished(seen: Observation) -> Judgement | None:
    """Return the judgement of a run whose tables cannot be compared."""
    if cause := seen.unfollowed:
        return Judgement(Verdict.INCONCLUSIVE, cause, gap=cause.kind)
    if views := seen.refreshable_views:
        return inconclusive(
            "refreshable-view",
            f"The view {views[0]} refreshes by the clock and after each restart, so runs cannot be compared.",
            "Leave it out. To verify its query, run it as INSERT … SELECT.",
        )
    if seen.exit.status is None:
        return _timeout(seen.exit)
    if seen.has_late_inserts:
        return inconclusive(
            "late-insert",
            "An insert arrived after the program and the processes that could be followed had exited.",
            "Run the loader in the foreground, or make the command wait for it.",
        )
    if seen.unsent:
        why = f"Acknowledged rows stay in the send queue of {seen.unsent.rstrip('.')}."
        remedy = (
            "Make the shard accept them, and start the sends. Set distributed_foreground_insert = 1, so that the "
            "program gets the error."
        )
        return Judgement(Verdict.LOST, Cause("unsent-rows", why, remedy))
    if seen.problem:
        why = f"The tables could not be compared: {seen.problem}."
        return inconclusive("not-settled", why, "Check that no queue stays stopped, and that no mutation fails.")
    return None
