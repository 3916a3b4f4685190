"""Explain wrong rows by the shard that an insert reached, and by the send queues of Distributed tables."""

from __future__ import annotations

from collections.abc import Sequence

from clickhouse_sim.faults.catalog import Effect
from clickhouse_sim.verify.history.attempts import Attempt
from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.history.statements import Hit, Statement
from clickhouse_sim.verify.judge.causes.remedies import FOREGROUND, safe_retry, sentences, subject, sync_all
from clickhouse_sim.verify.judge.tables.shards import STABLE_KEY, by_chance
from clickhouse_sim.verify.report import Cause, Difference
from replica.api.commands import InsertStatus


def moved_retry(seen: Observation, original: Attempt, retry: Attempt) -> Cause | None:
    """Explain a retry that reached a shard other than the one that had stored the rows.

    The remedy has only the step that `safe_retry` does not know, if any.
    """
    reached = f"The retry of insert {original.number} reached"
    if retry.random_key:
        why = f"{by_chance(seen, retry.random_key)} {reached} other shards, and each shard deduplicates by itself."
        return Cause("random-sharding-key", why, "")
    if retry.changed_key:
        why = (
            f"{reached} other shards, because a column in the sharding key of {retry.changed_key} got another "
            "value. Each shard deduplicates by itself, even with a token."
        )
        return Cause("changed-sharding-key", why, "")
    shard_of, views = seen.topology.shard_of, retry.outcome.views if retry.outcome else ()
    has_moved = shard_of(original.replica) != shard_of(retry.replica)
    if has_moved and not retry.routes and original.paths.isdisjoint(retry.paths):
        return _other_shard(f"{reached} {retry.replica}, which is in another shard than {original.replica}.")
    own = (v for v in views if any(part.status is InsertStatus.STORED and not part.shard for part in v.parts))
    if has_moved and retry.routes and (view := next(own, None)):
        why = (
            f"{reached} {retry.replica}, which is in another shard than {original.replica}. The view "
            f"{view.views[-1]} runs on the server that receives the insert, and wrote to its {view.table} again."
        )
        return Cause("other-shard", why, "Let the view read the local table, so that it runs on each row's shard.")
    return None


def _other_shard(explanation: str) -> Cause:
    return Cause(
        "other-shard",
        f"{explanation} Each shard has its own rows and deduplication ids, and only --routing failover-in-shard or "
        "sticky keeps a client in one.",
        "Use a Distributed table with a key such as cityHash64(id), instead of the local tables.",
    )


def scattered_rows(seen: Observation, found: Sequence[Difference]) -> Cause | None:
    """Explain wrong rows in a run in which later statements used other shards than without the fault."""
    wrong = {each.table for each in found}
    for each in seen.attempts:
        if each.random_key and wrong & seen.tables_written([each]):
            why = f"{by_chance(seen, each.random_key)} Merges combine only the rows of one shard."
            return Cause("random-sharding-key", why, STABLE_KEY)
    shard_of = seen.topology.shard_of
    local = [each for each in seen.history.statements if _is_local(each)]
    for later in local:
        if shard_of(later.replica) != shard_of(local[0].replica):
            return _other_shard(f"The run began on {local[0].replica}, but {later.label} ran on {later.replica}.")
    return None


def _is_local(statement: Statement) -> bool:
    if statement.attempts:
        return not all(each.routes for each in statement.attempts)
    return bool(statement.reads or statement.commands) and statement.servers <= {statement.replica}


def shared_flush(seen: Observation, clean: Observation, tables: set[str], *, is_lost: bool = False) -> Cause | None:
    """Explain wrong rows of asynchronous inserts that a table stored or passed on as one."""
    for each in seen.attempts:
        as_one = each.routes or each.is_flushed_as_one
        is_shared = as_one and len(each.flushed_with) > 1 and (each.deduplicated() or not is_lost)
        if is_shared and tables & seen.tables_written([each]):
            *first, last = map(str, each.flushed_with)
            return Cause(
                "batched-retry",
                f"The asynchronous inserts {', '.join(first)} and {last} were flushed to {each.table} as one block, "
                "with at most the first one's token, so a retry could not be distinguished from new rows.",
                safe_retry(seen, clean, each),
            )
    return None


def queue_duplicates(seen: Observation, clean: Observation, hit: Hit, tables: set[str]) -> Cause | None:
    """Explain duplicates that a send queue made by a batch."""
    for each in seen.attempts:
        for batch in each.delivered:
            if len(batch.origins) > 1 and hit.attempt in batch.origins and tables & seen.tables_written([batch]):
                *first, last = (str(one.number) for one in batch.origins)
                return Cause(
                    "batched-retry",
                    f"The send queue of {each.table} joined inserts {', '.join(first)} and {last} into one block, "
                    "so the shard could not recognize the retry.",
                    safe_retry(seen, clean, each) or f"{FOREGROUND}.",
                )
    return None


def lost_from_queue(hit: Hit) -> Cause | None:
    effect = hit.injection.fault.effect
    if not (hit.attempt and hit.attempt.is_queued and effect in (Effect.LOSE_DISK, Effect.LOSE_POWER)):
        return None
    why = f"Insert {hit.attempt.number} was acknowledged while rows waited in a send queue, whose server then lost"
    if effect is Effect.LOSE_DISK:
        return Cause("queued-rows", f"{why} its disk.", f"{FOREGROUND}, and insert_quorum = 2 or 'auto'.")
    return Cause("queued-rows", f"{why} power.", f"{FOREGROUND}.")


def overtaken_rows(seen: Observation) -> Cause | None:
    for each in seen.history.statements:
        for table, writes in each.unsent.items():
            sync = f"Run {sync_all(seen, seen.tables.shown(table))} before the read."
            return Cause(
                "queued-rows",
                f"{subject(each)} used {table} while rows of {writes[0].label} were in a send queue.",
                sentences(f"{FOREGROUND}.", sync if seen.has_replicas and seen.has_replicated_table else ""),
            )
    return None
