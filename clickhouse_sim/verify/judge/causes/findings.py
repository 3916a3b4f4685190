"""Choose the cause that explains a run best."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from clickhouse_sim.faults.catalog import Kind
from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.history.schedule import Schedule
from clickhouse_sim.verify.history.statements import Statement
from clickhouse_sim.verify.judge.causes.abandoned_work import abandoned_statement, interrupted_create
from clickhouse_sim.verify.judge.causes.clock import with_timing
from clickhouse_sim.verify.judge.causes.commits import failed_quorum, interrupted_command, uncertain_part
from clickhouse_sim.verify.judge.causes.duplicates import cause_in_other_shard, cause_of_duplicates
from clickhouse_sim.verify.judge.causes.local_state import (
    changed_rows,
    left_behind,
    missed_local_write,
    unreplicated_source,
)
from clickhouse_sim.verify.judge.causes.losses import (
    cause_of_loss,
    trusted_partial_insert,
    unless_exited,
    with_safe_retry,
)
from clickhouse_sim.verify.judge.causes.migration.remedy import with_migration_remedy
from clickhouse_sim.verify.judge.causes.migration.statements import AppliedMigration
from clickhouse_sim.verify.judge.causes.other_clients import other_cause
from clickhouse_sim.verify.judge.causes.rare_faults import (
    interrupted_program,
    other_result,
    still_running,
    unordered_read,
    unread_error,
    unreadable_checkpoint,
)
from clickhouse_sim.verify.judge.causes.recomputed_values import repeated_update, restamped_retry
from clickhouse_sim.verify.judge.causes.remedies import sentences, start_over
from clickhouse_sim.verify.judge.causes.removals import cancelled_rows, deleted_before_retry
from clickhouse_sim.verify.judge.causes.repeated_statements import repeated_statement, started_over, updated_own_rows
from clickhouse_sim.verify.judge.causes.sessions import refilled_temporary_table
from clickhouse_sim.verify.judge.causes.sharding_keys import key_changes
from clickhouse_sim.verify.judge.causes.shards import scattered_rows, shared_flush
from clickhouse_sim.verify.judge.causes.sources import source_cause, with_lease
from clickhouse_sim.verify.judge.causes.stale_reads import stale_cause, stale_lookup
from clickhouse_sim.verify.judge.deduplication import token_step
from clickhouse_sim.verify.judge.dropped_inserts import first_dropped_insert, ignored_view_error, unconfirmed_loss
from clickhouse_sim.verify.judge.judgement import Judgement
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.report import Cause, Difference
from replica.api.commands import RowSource

_UNEXPLAINED = Cause(
    "unexplained",
    "The rows differ from those of the run without faults, and no known cause fits.",
    "Compare the statements of this run with the sample rows. --html and --format json list all of them.",
)
_REMOVED_ROWS = Cause(
    "deleted-before-retry",
    "An insert was deduplicated against rows that are no longer in the table.",
    "Give each batch its own insert_deduplication_token that is new after every statement that removes rows.",
)
_MISSING_RETRY = ("dropped-in-outage", "early-checkpoint", "error-under-200", "ignored-error", "unknown-status")
_CHANGED_RETRY = (
    "changed-token",
    "changed-value",
    "changed-order",
    "changed-columns",
    "random-sharding-key",
    "changed-sharding-key",
)


def cause_of(
    seen: Observation, clean: Observation, judgement: Judgement, options: Options | None = None
) -> Cause | None:
    """Return a cause unless the run is right. If the `options` name a migration, the remedy is one for its SQL."""
    cause = _best_cause(seen, clean, judgement)
    if cause and options and options.script:
        return with_migration_remedy(cause, AppliedMigration(clean, options.script, options), judgement)
    return cause


def _best_cause(seen: Observation, clean: Observation, judgement: Judgement) -> Cause | None:
    """Explain the run. Where the judgement's reason is the whole cause, that is returned.

    Wrong rows after a fault are first explained from the run's own statements. If the search has found that the run
    ends better without lag, or with its retries in another second, that finding is then added.
    """
    if judgement.passed:
        return judgement.reason
    if cause := other_cause(seen, clean, judgement):
        return cause
    found = [difference for difference in judgement.differences if not difference.added]
    if judgement.is_due_to_uncertain_part:
        cause = uncertain_part(seen)
        return replace(cause, kind=judgement.gap) if judgement.gap else cause
    if judgement.gap:
        cause = judgement.reason or interrupted_create(seen) or unreadable_checkpoint(seen) or _gave_up(seen)
    elif not (judgement.reason or seen.conditions.schedule):
        return _without_faults(seen, found)
    elif judgement.is_due_to_order and (read := seen.history.reordered()):
        return unordered_read(read)
    elif _lacks_write(found, judgement) and (lost := failed_quorum(seen)):
        return lost
    elif found and (interrupted := interrupted_command(seen)):
        return interrupted
    else:
        cause = _after_faults(seen, clean, judgement.reason, found)
        if judgement.is_due_to_lag:
            cause = _with_lag(cause, seen, clean, judgement)
    if judgement.is_due_to_clock:
        cause = with_timing(cause, seen)
    return cause if judgement.gap else with_lease(cause, seen, clean, found)


def _lacks_write(found: Sequence[Difference], judgement: Judgement) -> bool:
    """Return True if the differences look like a write that never took effect.

    A lost update shows as a changed row. So does one that followed a stale read, but only under lag.
    """
    return any(difference.lost or (difference.changed and not judgement.is_due_to_lag) for difference in found)


def _without_faults(seen: Observation, found: Sequence[Difference]) -> Cause:
    """Explain the rows that deduplication dropped in a run without faults."""
    tables = {difference.table for difference in found}
    if cause := deleted_before_retry(seen, tables) or deleted_before_retry(seen):
        return cause
    if seen.may_have_dropped_rows:
        return first_dropped_insert(seen, retries_expected=False) or _equal_blocks(seen)
    return first_dropped_insert(seen, retries_expected=True) or _removed_rows(seen)


def _removed_rows(seen: Observation) -> Cause:
    """Blame a removal only if some statement can have made one."""
    if any(statement.kind in (Kind.CHANGE, Kind.DDL) for statement in seen.history.statements):
        return _REMOVED_ROWS
    return replace(
        _UNEXPLAINED, explanation="Deduplication dropped rows that the table lacks, and no known cause fits."
    )


def _after_faults(seen: Observation, clean: Observation, reason: Cause | None, found: Sequence[Difference]) -> Cause:
    """Choose the cause of wrong rows, and refine it by what the fault and the source contributed."""
    tables = {difference.table for difference in found}
    cause = reason or ignored_view_error(seen, tables)
    if not cause and not cancelled_rows(seen, clean, tables):  # any error has that effect, not only a late request
        cause = still_running(seen, clean)
    cause = cause or other_result(seen) or _of_wrong_rows(seen, clean, found)
    cause = interrupted_program(seen, cause) or cause
    cause = source_cause(seen, clean, cause, found)
    if any(hit.injection.fault.is_late and hit.statement.is_dropped for hit in seen.hits):
        cause = replace(cause, explanation=f"The late request failed or was killed. {cause.explanation}")
    if cause.kind != "changed-sharding-key":
        cause = replace(cause, explanation=sentences(cause.explanation, *key_changes(seen, clean, tables)))
    return cause


def _with_lag(cause: Cause, seen: Observation, clean: Observation, judgement: Judgement) -> Cause:
    """Blame the stale read, or only mention it if a better retry would fix the run as well."""
    has_data = any(hit.attempt and hit.attempt.options.row_source is RowSource.DATA for hit in seen.hits)
    is_changed_retry = has_data and cause.kind in _CHANGED_RETRY
    if judgement.is_due_to_clock or cause.kind == "cancelled-rows" or is_changed_retry:
        # The remedy stays, because a retry that is deduplicated needs no fresh read.
        return replace(cause, explanation=sentences(stale_lookup(seen, clean), cause.explanation))
    return still_running(seen, clean, after_sync=True) or stale_cause(seen)


def renumbered(cells: Schedule, seen: Observation) -> tuple[str, ...]:
    """Return where the faults of these cells fired, if threads or retries have given any place another number."""
    places, is_renumbered = [], False
    for hit in seen.hits:
        cell = hit.injection
        if cell in cells and cell.position and hit.attempt:
            places.append(f"insert {hit.attempt.number}")
            is_renumbered |= hit.attempt.number != cell.position
        elif cell in cells and cell.statement:
            places.append(f"statement {hit.statement.number}")
            is_renumbered |= hit.statement.number != cell.statement
    return tuple(places) if is_renumbered else ()


def _equal_blocks(seen: Observation) -> Cause:
    token = token_step(seen, *(attempt.table for attempt in seen.attempts))
    return Cause(
        "equal-batches",
        "These rows are stored only if deduplication is off. Two blocks had the same token or the same rows, perhaps "
        "only in one partition, in the target of a view or in the flush of a Buffer table.",
        f"{token} A token does not pass through Buffer. If one copy is intended, state the rows with --expect.",
    )


def _of_wrong_rows(seen: Observation, clean: Observation, found: Sequence[Difference]) -> Cause:
    """Return the first cause that fits. Lost, duplicated and changed rows each have their own order of causes."""
    tables = {difference.table for difference in found}
    lost = {difference.table for difference in found if difference.lost and not seen.exit.status}
    duplicated = {difference.table for difference in found if difference.duplicated}
    if moved := cause_in_other_shard(seen, clean, tables | seen.staging_tables()):
        return moved
    if lost and (local := unreplicated_source(seen, clean)):
        return local
    repeated = repeated_statement(seen, clean, is_changed=any(difference.changed for difference in found))
    loss, local = _loss(seen, clean, found), missed_local_write(seen)
    cancelled = cancelled_rows(seen, clean, tables)
    causes: list[Cause | None]
    if lost or (loss and not duplicated):
        causes = [deleted_before_retry(seen, lost), repeated, shared_flush(seen, clean, lost, is_lost=True)]
        causes += [interrupted_create(seen), restamped_retry(seen, clean, tables), loss, deleted_before_retry(seen)]
    elif duplicated:
        retry = _stored_retry(seen, clean, duplicated, local)
        causes = [repeated, retry, loss, refilled_temporary_table(seen, clean)]
    else:
        causes = [
            repeated,
            repeated_update(seen),
            deleted_before_retry(seen, tables),
            local,
            started_over(seen, clean),
            restamped_retry(seen, clean, tables),
            updated_own_rows(seen, clean, found[0].table),
            cancelled,
            changed_rows(seen, found[0].table),
        ]
    causes += [cancelled, left_behind(seen, tables), local, started_over(seen, clean), scattered_rows(seen, found)]
    if lost:
        causes.append(_ended_at_error(seen))
    return next(filter(None, causes), _UNEXPLAINED)


def _stored_retry(seen: Observation, clean: Observation, tables: set[str], local: Cause | None) -> Cause | None:
    """Explain duplicates by a retry into their table or a staging table. `local` is a read of server-local state."""
    retry = cause_of_duplicates(seen, clean, tables)
    retry = retry or cause_of_duplicates(seen, clean, seen.staging_tables(), only_stored=True)
    if local and retry and retry.kind in ("changed-value", "rebuilt-batch"):  # either may have changed the retry
        return Cause(local.kind, f"{local.explanation} {retry.explanation}", f"{local.remedy} {retry.remedy}")
    return retry


def _ended_at_error(seen: Observation) -> Cause | None:
    """Explain a loss by a program that reported success although its last statement had failed."""
    statements = seen.history.statements
    if not (statements and statements[-1].error):
        return None
    last = statements[-1]
    why = f"The program got {last.error} for {last.label}, sent nothing more and reported no failure."
    remedy = "Retry until it succeeds. A limit on attempts must end the program with an error."
    return Cause("ignored-error", why, remedy)


def _loss(seen: Observation, clean: Observation, found: Sequence[Difference]) -> Cause | None:
    """Return how a fault made the program leave something out. It must fit the differences."""
    if cause := unconfirmed_loss(seen.attempts):
        return cause
    for hit in seen.hits:
        if hit.attempt:
            own = seen.tables_written([hit.attempt]) | clean.tables_written(
                clean.attempts[hit.inserts - 1 : hit.inserts]
            )
            if not any(difference.table in own or difference.missing_sample for difference in found):
                continue  # the insert was stored, although the program did not learn of it
        if cause := trusted_partial_insert(seen, clean, hit):
            return cause
        if cause := abandoned_statement(seen, hit) or cause_of_loss(seen, clean, hit):
            cause = unless_exited(cause, seen, hit)
            if cause.kind == "ignored-error":
                cause = unread_error(hit, cause)
            return with_safe_retry(cause, seen, clean, hit) if cause.kind in _MISSING_RETRY else cause
    return None


def _gave_up(seen: Observation) -> Cause:
    """Explain an exit with an error: what preceded it, and what would let the program finish."""
    how = f"status {seen.exit.status}" if seen.exit.status else "an error"
    refused = _fatal_refusal(seen)
    why = f"The run ended with {how}{_before_exit(seen, refused)}"
    if refused and refused.place:
        why = (
            f"A failed deploy cannot be repeated, because {refused.label} is then refused: {refused.summary().error}"
        )
    if refused and refused.stale:
        stale = stale_cause(seen, until=refused)
        return Cause("gave-up", f"{why}. {stale.explanation}", stale.remedy)
    if seen.exit.restarts and seen.exit.status:
        remedy = "Make each statement safe to repeat, as with IF NOT EXISTS, so that a restart can finish the work."
        if refused and refused.is_swap:
            remedy = "Begin with CREATE OR REPLACE TABLE for the new table, and swap with EXCHANGE TABLES."
        elif refused and refused.facts.settings.get("keeper_map_strict_mode") in ("1", "true"):
            remedy = "Let a restart take back its lock: store its owner, and first delete the rows of that owner."
        statement = refused.usual_number if refused else 0
        ending = "" if refused and refused.place else ", and restarts did not help"
        return Cause("gave-up", f"{why}{ending}.", remedy, statement=statement)
    if _was_outlasted(seen):
        why += ", because the outage outlasted its attempts"
        remedy = "If a scheduler or supervisor runs the program again, use --restart. Otherwise retry for longer."
    elif any(hit.statement.is_swap for hit in seen.hits):
        remedy = f"{start_over(seen)} If a scheduler does that, use --restart."
    else:
        remedy = "If a scheduler or supervisor runs the program again, use --restart. Otherwise retry the statement."
    if seen.exit.restarts:
        why += ". A restart left the right rows"
    return Cause("gave-up", f"{why}.", remedy)


def _fatal_refusal(seen: Observation) -> Statement | None:
    """Return the last failed statement if the server itself refused it, and that can explain the exit."""
    failed = [statement for statement in seen.history.statements if statement.error]
    if seen.exit.status:
        failed = [statement for statement in failed if statement.start == seen.history.restarts]
    elif not (failed and failed[-1].stale):
        return None  # a later start has finished, despite that error
    return failed[-1] if failed and failed[-1].refusal else None


def _before_exit(seen: Observation, refused: Statement | None) -> str:
    """Return the end of a sentence that names the event before the exit, or "" if none is known."""
    if source_hits := seen.history.traffic.hits:
        return f" after {source_hits[-1].injection.fault.name} at {source_hits[-1].service}"
    if refused:
        return f" after the server refused {refused.usual_label}: {refused.summary().error} ({refused.error})"
    if hits := seen.hits[: min(seen.history.exits, default=0)]:  # those before the first exit
        return f" after {hits[-1].statement.error or 'the fault'} at {hits[-1].place}"
    return ""


def _was_outlasted(seen: Observation) -> bool:
    """Return True if the first start retried during an outage. To retry a swap for longer would be no remedy."""
    outage = [statement for statement in seen.history.statements if statement.fault and statement.start == 0]
    retries_swap = sum(statement.is_swap for statement in outage) > 1
    return len(outage) > 1 and not retries_swap and all(hit.injection.fault.lasts for hit in seen.hits)
