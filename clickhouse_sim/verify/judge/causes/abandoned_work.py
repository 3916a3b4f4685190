"""Explain missing rows by a statement that failed, and that the program did not repeat with the same effect."""

from __future__ import annotations

from clickhouse_sim.faults.catalog import Effect
from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.history.statements import Hit, Statement
from clickhouse_sim.verify.judge.causes.remedies import REPEATABLE_COPY, start_over, subject
from clickhouse_sim.verify.report import Cause
from replica.api.commands import RenameTable, RowSource
from replica.api.errors import ReplicaAlreadyExists


def abandoned_statement(seen: Observation, hit: Hit) -> Cause | None:
    """Explain a statement that failed and was not repeated with the same effect.

    For an insert that failed only once, return None and leave it to `cause_of_loss`, unless its retry was empty.
    """
    if cause := _empty_retry(seen, hit):
        return cause
    statement, fault = hit.statement, hit.injection.fault
    retries = _equal_retries(seen, hit)
    if not statement.error or not all(retry.error for retry in retries):
        return None
    failed = [sent for sent in seen.history.statements if sent.fault == statement.fault]
    if fault.effect is Effect.KILL_AFTER_WAIT and all(sent.repeats(statement) for sent in failed):
        return None  # it was still trying when it was killed
    if len(failed) > 1 and (fault.lasts or retries):
        return _dropped_in_outage(seen, hit, failed)
    if hit.attempt:
        return None
    return _ignored_error(seen, hit)


def _empty_retry(seen: Observation, hit: Hit) -> Cause | None:
    if not hit.attempt or hit.attempt.options.row_source is not RowSource.DATA or hit.statement.is_noticed:
        return None
    retries = seen.history.repetitions(hit.statement)
    if not retries or retries[0].outcome != "OK, no rows":
        return None
    return Cause(
        "empty-retry",
        f"The retry of {hit.place} had no rows. The first attempt may have used up an iterator or a stream.",
        "Keep the batch in memory, or rewind its source, so that every attempt sends the same rows.",
    )


def _equal_retries(seen: Observation, hit: Hit) -> list[Statement]:
    """Return the later statements that would have had the effect of the one that the fault hit.

    All need the same shape. An insert needs the same rows too, or the same text if it has a SELECT. Any other write
    needs the same text.
    """
    statement, attempt = hit.statement, hit.attempt
    same_shape = seen.history.repetitions(statement)
    if attempt:
        is_select = attempt.options.row_source is not RowSource.DATA
        return [
            retry
            for retry in same_shape
            if any(map(attempt.has_rows_of, retry.attempts)) or (is_select and retry.sql == statement.sql)
        ]
    if statement.is_read:
        return same_shape
    return [retry for retry in same_shape if retry.sql == statement.sql]


def _ignored_error(seen: Observation, hit: Hit) -> Cause:
    statement = hit.statement
    why = f"The program got {statement.error} for {hit.place} and continued without its result."
    if statement.is_swap:
        if last := _undoing_rename(seen, statement):
            why = (
                f"{subject(statement)} was executed, although the program got {statement.error}. The program then "
                f"undid the swap by renaming the tables, ending with statement {last.number}."
            )
        return Cause("ignored-error", why, start_over(seen))
    remedy = "Retry the statement until it succeeds."
    if not statement.is_read:
        remedy += " A failed statement may have been executed, so it must be safe to repeat."
    return Cause("ignored-error", why, remedy)


def _dropped_in_outage(seen: Observation, hit: Hit, failed: list[Statement]) -> Cause:
    """Name what the program gave up on. An outage can begin at an optional read, such as a client's handshake."""
    place = hit.place
    if hit.statement.is_read and not hit.statement.sees_data:
        others = (sent for sent in failed if sent.shape != hit.statement.shape)
        place = next((sent.label for sent in others if not _succeeds_later(seen, sent)), place)
    remedy = "Retry until it succeeds. A limit on attempts must end the program with an error."
    if seen.conditions.statements.is_concurrent:
        remedy += " Check the result of every thread or task."
    why = f"The program continued without {place} during an outage, in which {len(failed)} statements failed."
    return Cause("dropped-in-outage", why, remedy)


def _succeeds_later(seen: Observation, failed: Statement) -> bool:
    for retry in seen.history.repetitions(failed):
        has_its_rows = all(any(map(attempt.has_rows_of, retry.attempts)) for attempt in failed.attempts)
        if retry.sql == failed.sql and has_its_rows and not retry.error:
            return True
    return False


def _undoing_rename(seen: Observation, swap: Statement) -> Statement | None:
    """Return the later rename after which a table that the swap had moved has its own name again."""
    origins: dict[str, str] = {}  # of the table that now has each name
    moved: set[str] = set()
    for statement in seen.history.statements[swap.number - 1 :]:
        for command in statement.commands:
            if isinstance(command, RenameTable) and not statement.refusal:
                _follow(command, origins)
        if statement is swap:
            moved = set(origins.values())
        elif any(origins.get(name) == name for name in moved):
            return statement
    return None


def _follow(rename: RenameTable, origins: dict[str, str]) -> None:
    source, target = f"{rename.database}.{rename.table}", f"{rename.to_database}.{rename.to_table}"
    arriving = origins.pop(source, source)
    if rename.exchange:
        origins[source] = origins.get(target, target)
    origins[target] = arriving
    if rename.then:
        _follow(rename.then, origins)


def interrupted_create(seen: Observation) -> Cause | None:
    """Find a CREATE that failed while it inserted rows, and left a table that kept its retry from inserting them."""
    for hit in (candidate for candidate in seen.hits if candidate.attempt and not candidate.statement.is_insert):
        retries = [later for later in seen.history.repetitions(hit.statement) if later.repeats(hit.statement)]
        if not (hit.statement.error and retries) or any(retry.attempts for retry in retries):
            continue
        if not retries[-1].error:
            effect = "left a table without all of its rows, so IF NOT EXISTS skipped the retry"
        elif retries[-1].error == ReplicaAlreadyExists.name:
            effect = (
                "left a table _tmp_replace_… with the same ZooKeeper path, so the retry fails until it is dropped"
            )
        else:
            continue
        filling = "Give that INSERT … SELECT an ORDER BY ALL and an insert_deduplication_token."
        if hit.statement.reads:
            filling = REPEATABLE_COPY
        return Cause(
            "interrupted-create",
            f"{subject(hit.statement)} failed while it inserted rows. It {effect}.",
            f"Create the table empty, and fill it with a separate statement. {filling}",
        )
    return None
