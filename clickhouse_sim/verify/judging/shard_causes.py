"""Explain wrong rows by the shard that an insert reached, and by the send queues of Distributed tables."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from clickhouse_sim.faults.catalog import Effect
from clickhouse_sim.verify.report import Cause, Difference
from clickhouse_sim.verify.run.attempts import Attempt
from clickhouse_sim.verify.run.firing import Hit
from clickhouse_sim.verify.run.history import Statement
from clickhouse_sim.verify.run.observation import Observation
from clickhouse_sim.verify.tables.comparison import varying_columns
from clickhouse_sim.verify.tables.contents import Tables
from replica.api.commands import InsertStatus

_FOREGROUND = "Set distributed_foreground_insert = 1"
_STABLE_KEY = (
    "Shard by columns that the program sends and keeps on retries, such as cityHash64(id). For a Replacing or "
    "Collapsing table, use only columns of its ORDER BY."
)


def untested_key(clean: Observation, again: Tables) -> Cause | None:
    """Object to a random sharding key in a verification with one shard, where it has no effect."""
    for route in dict.fromkeys(route for each in clean.attempts for route in each.routes):
        # A parser also fills in defaults. A column that has one and differs between runs is taken to be omitted.
        varying = varying_columns(clean.tables.shown(route.table), clean.tables, again)
        if replace(route, listed=tuple(name for name in route.listed if name not in varying)).is_random:
            return Cause(
                "random-sharding-key",
                f"{_by_chance(clean, route.table)} With several shards, a retry duplicates or loses rows. This "
                "verification had only one.",
                f"{_STABLE_KEY} Use --shards 2 to see the effect, or --shards 1 if production has one shard.",
            )
    return None


def skipping_read(clean: Observation) -> Cause | None:
    """Object to a read that omits a shard that is down, if an insert follows. No fault tries that."""
    last = max((each.statement for each in clean.attempts), default=0)
    for each in clean.history.statements[:last] if len(clean.trial.topology.shards) > 1 else ():
        if each.skips_shards and each.reads and len(each.servers) > 1:
            why = f"With skip_unavailable_shards, {each.label} silently lacks the rows of a shard that is down."
            return Cause("skipped-shard", why, "Set skip_unavailable_shards = 0, and retry the read if it fails.")
    return None


def shared_path(clean: Observation) -> tuple[Cause, list[Difference]] | None:
    """Find a table whose shards replicate each other. Its rows are stored once, but readers get them from each."""
    for table, each in clean.tables.contents.items():
        if each.read_twice_by and (rows := each.rows.total()):
            why = (
                f"Servers of different shards are replicas of one {table}, so {each.read_twice_by} returns each of "
                "its rows once for every such shard."
            )
            remedy = (
                f"Put {{shard}} into the ZooKeeper path of {table}. If every server needs all rows, read it directly."
            )
            return Cause("shared-path", why, remedy), [Difference(table, (), each.columns, rows, 2 * rows, 0, rows)]
    return None


def unreplicated_shard(clean: Observation) -> Cause | None:
    """Find a table without replication in a shard of several servers. Readers get the rows of only one."""
    for table, each in clean.tables.contents.items():
        if each.read_in_part_by and each.rows:
            why = (
                f"{table} is not replicated, so each row is on one server of its shard. {each.read_in_part_by} reads "
                "any one of them, and misses the rows of the others."
            )
            remedy = "Use a replicated engine. If production has one server in each shard, use --replicas 1."
            return Cause("unreplicated-shard", why, remedy)
    return None


def split_versions(clean: Observation) -> tuple[Cause, list[Difference]] | None:
    """Find a Replacing table that has one key on several shards, unless the user has stated its rows."""
    for table, each in clean.tables.contents.items():
        if each.split and table not in clean.stated.tables:
            found = [
                Difference(table, (), each.columns, each.rows.total() - each.split, each.rows.total(), 0, each.split)
            ]
            why = (
                f"Rows of {table} with the same sorting key are on different shards, where FINAL cannot replace them."
            )
            remedy = f"{_STABLE_KEY} If they are different rows, state the result with --expect or --assert."
            cause = scattered_rows(clean, found)
            is_random = cause and cause.kind == "random-sharding-key"
            return cause if cause and is_random else Cause("split-versions", why, remedy), found
    return None


def _by_chance(seen: Observation, table: str) -> str:
    key = next((route.key for each in seen.attempts for route in each.routes if route.table == table), "")
    if not key:
        return f"{table} chooses the shard of an insert at random."
    return f"The sharding key of {table}, {key}, gives the same row another value in each attempt."


def moved_retry(seen: Observation, original: Attempt, retry: Attempt) -> Cause | None:
    """Explain a retry that reached a shard other than the one that had stored the rows."""
    reached = f"The retry of insert {original.number} reached"
    if retry.random_key:
        why = f"{_by_chance(seen, retry.random_key)} {reached} other shards, and each shard deduplicates by itself."
        return Cause("random-sharding-key", why, f"{_STABLE_KEY} A token does not help.")
    if retry.changed_key:
        why = (
            f"{reached} other shards, because a column in the sharding key of {retry.changed_key} got another "
            "value. Each shard deduplicates by itself, even with a token."
        )
        return Cause("changed-sharding-key", why, f"Compute the value once, in the program. Or: {_STABLE_KEY}")
    if not retry.routes and _is_other_shard(seen, original, retry):
        return _other_shard(f"{reached} {retry.replica}, which is in another shard than {original.replica}.")
    shard_of, views = seen.trial.topology.shard_of, retry.outcome.views if retry.outcome else ()
    own = (v for v in views if any(part.status is InsertStatus.STORED and not part.shard for part in v.parts))
    if retry.routes and shard_of(original.replica) != shard_of(retry.replica) and (view := next(own, None)):
        why = (
            f"{reached} {retry.replica}, which is in another shard than {original.replica}. The view "
            f"{view.views[-1]} runs on the server that receives the insert, and wrote to its {view.table} again."
        )
        return Cause("other-shard", why, "Let the view read the local table, so that it runs on each row's shard.")
    return None


def _is_other_shard(seen: Observation, one: Attempt, other: Attempt) -> bool:
    shard_of, paths = (
        seen.trial.topology.shard_of,
        [{path for _, path in each.points if path} for each in (one, other)],
    )
    return shard_of(one.replica) != shard_of(other.replica) and paths[0].isdisjoint(paths[1])


def _other_shard(explanation: str) -> Cause:
    return Cause(
        "other-shard",
        f"{explanation} Each shard has its own rows and deduplication ids.",
        "Use a Distributed table with a key such as cityHash64(id), or keep the program on the replicas of one "
        "shard. If its load balancer already does that, use --routing failover-in-shard.",
    )


def scattered_rows(seen: Observation, found: Sequence[Difference]) -> Cause | None:
    """Explain wrong rows in a run in which later statements used other shards than without the fault."""
    wrong = {each.table for each in found}
    for each in seen.attempts:
        if each.random_key and wrong & seen.tables_written([each]):
            why = f"{_by_chance(seen, each.random_key)} Merges combine only the rows of one shard."
            return Cause("random-sharding-key", why, _STABLE_KEY)
    shard_of = seen.trial.topology.shard_of
    local = [each for each in seen.history.statements if _is_local(each)]
    for later in local:
        if shard_of(later.replica) != shard_of(local[0].replica):
            return _other_shard(f"The program began on {local[0].replica}, but {later.label} ran on {later.replica}.")
    return None


def _is_local(statement: Statement) -> bool:
    if statement.attempts:
        return not all(each.routes for each in statement.attempts)
    return bool(statement.reads or statement.commands) and statement.servers <= {statement.replica}


def shared_flush(seen: Observation, tables: set[str], *, is_lost: bool = False) -> Cause | None:
    """Explain wrong rows of asynchronous inserts that a Distributed table passed on as one."""
    for each in seen.attempts:
        is_shared = each.routes and len(each.flushed_with) > 1 and (each.deduplicated() or not is_lost)
        if is_shared and tables & seen.tables_written([each]):
            *first, last = map(str, each.flushed_with)
            return Cause(
                "batched-retry",
                f"The asynchronous inserts {', '.join(first)} and {last} were flushed to {each.table} as one block, "
                "with at most the first one's token, so the shard could not distinguish a retry from new rows.",
                "Set async_insert = 0 for inserts into a Distributed table.",
            )
    return None


def queue_duplicates(seen: Observation, hit: Hit, tables: set[str]) -> Cause | None:
    """Explain duplicates that a send queue made by a batch."""
    for each in seen.attempts:
        for batch in each.delivered:
            if len(batch.origins) > 1 and hit.attempt in batch.origins and tables & seen.tables_written([batch]):
                *first, last = (str(one.number) for one in batch.origins)
                return Cause(
                    "batched-retry",
                    f"The send queue of {each.table} joined inserts {', '.join(first)} and {last} into one block, "
                    "so the shard could not recognize the retry.",
                    f"{_FOREGROUND}, or background_insert_batch = 0 on the Distributed table.",
                )
    return None


def resent_block(seen: Observation, hit: Hit, tables: set[str]) -> tuple[Attempt, Attempt] | None:
    """Return a block that a send queue delivered, and its repetition, if that stored rows again."""
    delivered = hit.attempt.delivered if hit.attempt else []
    for at, again in enumerate(delivered):
        stored = {seen.tables.shown(name) for name, part in again.parts() if part.status is InsertStatus.STORED}
        for first in delivered[:at] if tables & stored else ():
            if first.has_rows_of(again):
                return first, again
    return None


def lost_from_queue(hit: Hit) -> Cause | None:
    effect = hit.injection.fault.effect
    if not (hit.attempt and hit.attempt.is_queued and effect in (Effect.LOSE_DISK, Effect.LOSE_POWER)):
        return None
    why = f"Insert {hit.attempt.number} was acknowledged while rows waited in a send queue, whose server then lost"
    if effect is Effect.LOSE_DISK:
        return Cause("queued-rows", f"{why} its disk.", f"{_FOREGROUND}, and insert_quorum = 2 or 'auto'.")
    remedy = f"{_FOREGROUND}, or fsync_after_insert = 1 and fsync_directories = 1 on the Distributed table."
    return Cause("queued-rows", f"{why} power.", remedy)


def overtaken_rows(seen: Observation) -> Cause | None:
    for each in seen.history.statements:
        for table, writes in each.unsent.items():
            return Cause(
                "queued-rows",
                f"The program used {table} in {each.label} while rows of {writes[0].label} were in a send queue.",
                f"{_FOREGROUND} for the insert. Before a read, also run SYSTEM SYNC REPLICA ON CLUSTER for a "
                "replicated table.",
            )
    return None


def unsent_rows(seen: Observation) -> Cause | None:
    if not seen.unsent:
        return None
    return Cause(
        "unsent-rows",
        f"Acknowledged rows stay in the send queue of {seen.unsent.rstrip('.')}.",
        f"Make the shard accept them, and start the sends. {_FOREGROUND}, so that the program gets the error.",
    )
