"""Explain duplicated rows from the inserts that the replicas received: why a retry was not deduplicated."""

from __future__ import annotations

from dataclasses import fields, replace

from clickhouse_sim.faults.catalog import Effect
from clickhouse_sim.verify.history.attempts import AFTER_A_PART, Attempt
from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.history.statements import Hit
from clickhouse_sim.verify.judge.causes.remedies import REPEATABLE_COPY, replace_copies, safe_retry, sentences
from clickhouse_sim.verify.judge.causes.repeated_statements import swapped_between, was_emptied_between
from clickhouse_sim.verify.judge.causes.sessions import lost_session
from clickhouse_sim.verify.judge.causes.shards import moved_retry, queue_duplicates, shared_flush
from clickhouse_sim.verify.judge.deduplication import is_replicated
from clickhouse_sim.verify.judge.retries import repeated_inserts, retry_of
from clickhouse_sim.verify.report import Cause
from replica.api.commands import InsertStatus, RowSource
from replica.api.fault_points import Point
from replica.dedup.chunk_number import chunk_number
from replica.protocol.plurals import counted

_SAME_BATCH = "Retry with the same rows in the same order, and put new rows into the next batch."
_NO_FALLBACK = "Remove that fallback: check rows before sending them, and retry the whole batch until it succeeds."
_AFTER_STORING = (Point.AFTER_COMMIT, Point.BETWEEN_SHARDS, Point.BEFORE_RESPONSE)
_OTHER_ROWS = ("changed-value", "changed-order", "rebuilt-batch")


def cause_of_duplicates(
    seen: Observation, clean: Observation, tables: set[str], *, only_stored: bool = False
) -> Cause | None:
    """Find the insert whose repetition put duplicates into `tables`, and explain why it was stored again.

    With `only_stored`, the retry of a failed write is no cause.
    """
    for hit in seen.hits:
        if hit.attempt and (resent := _resent_block(seen, clean, hit.attempt, tables)):
            return resent
        for original, again in _suspects(seen, clean, hit, tables, only_stored=only_stored):
            cause = _cause_in_retry(seen, clean, original, again, hit.injection.fault.effect, tables)
            if not cause:
                continue
            if cause.kind == "id-not-found":
                cause = shared_flush(seen, clean, tables) or queue_duplicates(seen, clean, hit, tables) or cause
            also = ""
            if original is not hit.attempt:
                also = f"After the fault, insert {original.number} was repeated too, although it had succeeded."
            why = sentences(also, cause.explanation, _copies_in_view(seen, again, tables))
            return replace(cause, explanation=why)
    return None


def _suspects(
    seen: Observation, clean: Observation, hit: Hit, tables: set[str], *, only_stored: bool
) -> list[tuple[Attempt, Attempt]]:
    """Return each insert that was repeated after a fault together with its repetition, the likeliest pair first."""
    target = hit.attempt
    repeated = repeated_inserts(seen, clean, hit.inserts, tables)
    pairs = [(original, again) for original, again in repeated if original is not target]
    if not target:
        return pairs
    retry = retry_of(target, seen, clean)
    if not (retry and tables & seen.tables_written([target, retry])):
        return pairs
    if target.times_at(*_AFTER_STORING) > 0:
        pairs.insert(0, (target, retry))
    elif hit is seen.hits[-1] and not only_stored:
        pairs.append((target, retry))
    if third := _sent_once_more(seen, target, retry):
        pairs.insert(0, (target, third))
    return pairs


def _copies_in_view(seen: Observation, retry: Attempt, tables: set[str]) -> str:
    own = seen.tables.shown(retry.table)
    contents = seen.tables.contents.get(own)
    if own in tables or not (contents and contents.unmerged and any(own == name for name, _ in retry.stored())):
        return ""
    targets = sorted(tables & seen.tables_written([retry]))
    return f"{own} merges the copies, but a view passes both to {targets[0]}." if targets else ""


def _smaller_inserts(seen: Observation, clean: Observation, table: str) -> list[Attempt]:
    """Return the inserts that follow a failed statement with only a piece of a batch."""
    batches = [usual for usual in clean.attempts if usual.table == table]
    return [
        attempt
        for attempt in seen.attempts
        if attempt.table == table
        and len(seen.history.statement_of(attempt).attempts) == 1
        and _follows_error(seen, attempt)
        and any(map(attempt.is_piece_of, batches))
        and not any(map(attempt.has_rows_of, batches))
    ]


def _follows_error(seen: Observation, attempt: Attempt) -> bool:
    """Return True if a statement has failed since the last insert, in the same start of the program."""
    start = seen.history.statement_of(attempt).start
    earlier = (other for other in reversed(seen.history.statements[: attempt.statement - 1]) if other.start == start)
    return next((bool(other.error) for other in earlier if other.error or other.is_insert), False)


def _sent_once_more(seen: Observation, target: Attempt, retry: Attempt) -> Attempt | None:
    """Find a stored copy with another token after a retry that kept the token."""
    if retry.token != target.token:
        return None
    for attempt in seen.attempts[retry.number :]:
        is_copy = attempt.table == target.table and attempt.has_rows_of(target)
        if is_copy and attempt.token != target.token and any(attempt.stored()):
            return attempt
    return None


def cause_in_other_shard(seen: Observation, clean: Observation, tables: set[str]) -> Cause | None:
    """Find a retry that reached other shards. It duplicates rows, and with a token it also loses some."""
    if len(seen.topology.shards) <= 1:
        return None
    for hit in seen.hits:
        pairs = list(repeated_inserts(seen, clean, hit.inserts, tables))
        if hit.attempt and (retry := retry_of(hit.attempt, seen, clean)) and retry.changed_key:
            pairs.append((hit.attempt, retry))
        for original, again in pairs:
            was_stored = original.times_at(*_AFTER_STORING) > 0 or original.is_queued
            if was_stored and (cause := moved_retry(seen, original, again)):
                why, first_steps, needs_token = cause.explanation, cause.remedy, False
                if also := _changed_retry(original, again):
                    why, first_steps = sentences(why, also.explanation), sentences(first_steps, also.remedy)
                    needs_token = not also.remedy
                remedy = sentences(first_steps, safe_retry(seen, clean, again, needs_token=needs_token))
                return Cause(cause.kind, why, remedy)
    return None


def _resent_block(seen: Observation, clean: Observation, target: Attempt, tables: set[str]) -> Cause | None:
    """Find a block that a send queue delivered again, if that stored its rows again."""
    for at, again in enumerate(target.delivered):
        if tables.isdisjoint(seen.tables.shown(name) for name, _ in again.stored()):
            continue
        if any(map(again.has_rows_of, target.delivered[:at])):
            return Cause(
                "resent-block",
                f"A send queue sent rows of insert {target.number} to {again.replica} again, and they were stored "
                "twice. A queue repeats a block until it gets a response.",
                safe_retry(seen, clean, target) or "Set distributed_foreground_insert = 1.",
            )
    return None


def _cause_in_retry(
    seen: Observation, clean: Observation, target: Attempt, retry: Attempt, effect: Effect, tables: set[str]
) -> Cause | None:
    """Explain why `retry` was not deduplicated against `target`. Return None if this pair made no duplicates."""
    if cause := swapped_between(seen, target, retry):
        return cause
    if was_emptied_between(seen, target, retry):
        return None
    changed = _changed_settings(target, retry)
    if changed and (cause := lost_session(seen, settings=changed)):
        return cause
    if cause := _deduplication_off(seen, target, retry, tables) or _changed_retry(target, retry):
        return _with_all_steps(cause, seen, clean, retry)
    stored_in = {name for name, _ in retry.stored()}
    is_late = effect is Effect.EVICT_IDS
    if is_late or stored_in & seen.history.trimmed:
        why = f"The retry of insert {target.number} arrived after its id had left the deduplication window."
        return Cause("window-passed", why, _longer_memory(seen, retry, tables, is_late=is_late))
    if tables.isdisjoint(map(seen.tables.shown, stored_in)) or _has_stored_nothing(target):
        return None
    return _id_not_found(seen, clean, target, retry)


def _changed_settings(target: Attempt, retry: Attempt) -> set[str]:
    names = (setting.name for setting in fields(target.options) if setting.compare)
    return {name for name in names if getattr(retry.options, name) != getattr(target.options, name)}


def _id_not_found(seen: Observation, clean: Observation, target: Attempt, retry: Attempt) -> Cause:
    """Explain why a retry that equals the first attempt did not find its id."""
    equal = f"The retry of insert {target.number} was equal, but"
    if bool(target.times_at(Point.BEFORE_ASYNC_FLUSH)) != bool(retry.times_at(Point.BEFORE_ASYNC_FLUSH)):
        why = f"{equal} only one of the two was asynchronous. Earlier releases keep separate ids for those."
        return Cause("id-not-found", why, "Keep the value of async_insert on retries.")
    has_moved = retry.replica != target.replica
    if has_moved and retry.routes and retry.is_flushed_as_one and retry.options.async_insert_deduplicate:
        why = (
            f"{equal} reached another server. Each writes to its own shard synchronously and to the others "
            "asynchronously, and earlier releases keep separate ids for those."
        )
        return Cause("id-not-found", why, "Set async_insert = 0 for inserts into a Distributed table.")
    if has_moved and not retry.paths:
        remedy = safe_retry(seen, clean, retry) or "Use a replicated table."
        return Cause("id-not-found", f"{equal} reached a server without its id.", remedy)
    if not _has_computed_column(seen, retry):
        remedy = safe_retry(seen, clean, retry, needs_token=not retry.token) or "Use a ReplacingMergeTree."
        return Cause("id-not-found", f"{equal} was stored again, and no known cause fits.", remedy)
    return Cause(
        "id-not-found",
        f"{equal} a value that the server computes gave it another partition or block id.",
        safe_retry(seen, clean, retry, needs_token=not retry.token) or "Partition by a column of the input.",
    )


def _has_computed_column(seen: Observation, insert: Attempt) -> bool:
    """Return True if a table that the insert reaches has a column for which it has no values."""
    reached = seen.tables_written([insert]) & seen.tables.contents.keys()
    return any(not insert.fills(column) for table in reached for column in seen.tables.contents[table].columns)


def _with_all_steps(cause: Cause, seen: Observation, clean: Observation, retry: Attempt) -> Cause:
    """Add what else keeps the retry from being deduplicated, so that the next verification does not fail on it."""
    why, first_step = cause.explanation, cause.remedy
    needs_token = not first_step and cause.kind != "deduplication-off"
    if pieces := _smaller_inserts(seen, clean, retry.table):
        how = "row by row" if all(piece.block.num_rows == 1 for piece in pieces) else "in smaller batches"
        why += f" After errors, the program falls back to sending a batch {how}, as in insert {pieces[0].number}."
        first_step, needs_token = _NO_FALLBACK, True
    elif cause.kind in _OTHER_ROWS and (session := lost_session(seen)):
        why += f" A session was lost too. {session.explanation}"
        first_step = session.remedy
    needs_token |= bool(seen.exit.restarts) and cause.kind in _OTHER_ROWS
    remedy = sentences(first_step, safe_retry(seen, clean, retry, needs_token=needs_token))
    return Cause(cause.kind, why, remedy or "Insert into a MergeTree table that has a deduplication window.")


def _longer_memory(seen: Observation, retry: Attempt, tables: set[str], *, is_late: bool) -> str:
    """Return the remedy for a retry that came after its block id was evicted.

    A retry that `is_late` comes after any window, so only an engine that replaces copies can pass.
    """
    table = seen.tables.shown(retry.table)
    contents = seen.tables.contents.get(table)
    if is_late and tables == {table} and contents and not contents.unmerged:
        return replace_copies(seen, table)
    if is_replicated(seen, retry, table):
        return "Raise replicated_deduplication_window and its _seconds, so that ids outlast your longest retry."
    return "Raise non_replicated_deduplication_window, so that ids outlast your longest retry."


def _has_stored_nothing(attempt: Attempt) -> bool:
    if parts := attempt.parts():
        return all(part.status is InsertStatus.DUPLICATE for _, part in parts) and not attempt.routes
    return not (attempt.times_at(*_AFTER_STORING, *AFTER_A_PART) or attempt.routes)


def _deduplication_off(seen: Observation, target: Attempt, retry: Attempt, tables: set[str]) -> Cause | None:
    """Find a table that stored the retry without a block id. The remedy is left to `_with_all_steps`."""
    for block in retry.delivered:
        if cause := _deduplication_off(seen, target, block, tables):
            return cause
    if (outcome := retry.outcome) is None:
        return None
    written = [(seen.tables.shown(view.table), view.parts, view.deduplication) for view in outcome.views]
    if is_own := bool(tables - {name for name, _, _ in written}):
        written = [(retry.table, outcome.parts, outcome.deduplication)]
    for table, parts, decision in written:
        is_stored = any(part.status is InsertStatus.STORED for part in parts)
        if (is_own or table in tables) and is_stored and not any(part.block_id for part in parts):
            why = (
                f"The retry of insert {target.number} was stored again because {table} did not deduplicate it: "
                f"{decision.removeprefix('off: ')}."
            )
            return Cause("deduplication-off", why, "")
    return None


def _changed_retry(target: Attempt, retry: Attempt) -> Cause | None:
    """Find the difference that gave the retry another block id.

    The remedy is only the first step. Without one, a token is enough.
    """
    because = f"The retry of insert {target.number} has another block id because"
    is_same_size = retry.block.num_rows == target.block.num_rows
    if retry.token != target.token and is_same_size:  # to keep the token for other rows would lose them
        return Cause("changed-token", f"{because} its token is {retry.token!r} instead of {target.token!r}.", "")
    has_other_chunks = (chunk_number(retry.block) or 0) != (chunk_number(target.block) or 0)
    is_select = retry.options.row_source is not RowSource.DATA
    if has_other_chunks and is_select and (retry.token or retry.rows == target.rows):
        return Cause(
            "rebuilt-batch",
            f"{because} its SELECT returned another number of blocks, as it does if it reads other parts. "
            "With several threads, that number can differ by chance.",
            REPEATABLE_COPY,
        )
    if has_other_chunks and retry.rows == target.rows:
        return Cause(
            "rebuilt-batch",
            f"{because} its rows arrived in a different number of blocks.",
            "Keep the client's block size on retries.",
        )
    if (retry.token and retry.token == target.token) or list(retry.values.items()) == list(target.values.items()):
        return None
    if retry.is_opaque or target.is_opaque:
        return Cause("rebuilt-batch", f"{because} its data or its query differs.", _SAME_BATCH)
    if retry.block.column_names != target.block.column_names:
        return Cause(
            "changed-columns", f"{because} its column list differs.", "List the same columns in the same order."
        )
    if retry.rows == target.rows:
        return Cause("changed-order", f"{because} its rows are in another order.", _SAME_BATCH)
    changed = [f"`{name}`" for name, values in target.values.items() if values != retry.values[name]]
    shared = (retry.rows & target.rows).total()
    if is_same_size and len(changed) < len(target.values) and not shared:
        noun = "columns" if len(changed) > 1 else "column"
        return Cause("changed-value", f"{because} {noun} {', '.join(changed)} changed.", "")
    sizes = (
        f"it has {counted(retry.block.num_rows, 'row')}, including {shared:,} of the original "
        f"{target.block.num_rows:,}"
    )
    return Cause("rebuilt-batch", f"{because} the batch was rebuilt: {sizes}.", _SAME_BATCH)
