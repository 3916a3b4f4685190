"""The output of `chsim queue`: one record for each entry, and for people a tree of tables, replicas and entries."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from itertools import groupby
from operator import attrgetter, itemgetter
from typing import Any

from clickhouse_sim.cli.output.lines import aligned, table_heading
from clickhouse_sim.cli.output.listing import Branch, Listing
from clickhouse_sim.inspector.queues import ReplicaQueue, Slots
from replica.protocol.plurals import counted
from replica.protocol.pool_kinds import PoolKind

_ENTRY_COLUMNS = (
    "replica",
    "table",
    "node_name",
    "type",
    "new_part_name",
    "source_replica",
    "is_currently_executing",
    "num_tries",
    "last_exception",
    "num_postponed",
    "postpone_reason",
    "told_by",
    "pool",
    "state",
)
_REPLICA_COLUMNS = ("log_pointer", "fetch_pool_used", "fetch_pool_size", "merge_pool_used", "merge_pool_size")
_MOST_IDLE_TABLES = 3


def listing_of_queues(queues: Sequence[ReplicaQueue], notes: Sequence[str], when_empty: str) -> Listing:
    return Listing(
        (*_ENTRY_COLUMNS, *_REPLICA_COLUMNS),
        [_row(queue, entry) for queue in queues for entry in queue.entries],
        key=("replica", "table", "node_name"),
        tree=list(_tree(queues)),
        notes=notes,
        when_empty=when_empty,
        unwatched=("pool", "state", *_REPLICA_COLUMNS),
    )


def _row(queue: ReplicaQueue, entry: Mapping[str, Any]) -> tuple[Any, ...]:
    fetches, merges = (queue.slots.get(pool, Slots()) for pool in (PoolKind.FETCH, PoolKind.MERGE))
    return (*map(entry.get, _ENTRY_COLUMNS), queue.log_pointer, *fetches, *merges)


def _tree(queues: Sequence[ReplicaQueue]) -> Iterator[Branch]:
    """Yield each table with its replicas. Of the tables without pending work, only the first few are shown."""
    idle_tables = 0
    for path, group in groupby(sorted(queues, key=attrgetter("path", "replica")), attrgetter("path")):
        replicas = list(group)
        if all(queue.is_idle for queue in replicas):
            idle_tables += 1
            if idle_tables > _MOST_IDLE_TABLES:
                continue
        yield Branch(0, table_heading(replicas[0].table, path), wraps=True)
        for queue, line in zip(replicas, aligned([_replica_cells(queue) for queue in replicas]), strict=True):
            yield Branch(1, line, wraps=True)
            yield from _entry_branches(sorted(queue.entries, key=itemgetter("node_name")))
    if idle_tables > _MOST_IDLE_TABLES:
        yield Branch(0, f"… and {counted(idle_tables - _MOST_IDLE_TABLES, 'more table')} with empty queues")
    if any(entry["state"] == "waiting" for queue in queues for entry in queue.entries):
        yield Branch(0, "`chsim why` gives the cause and the remedy of each wait.")


def _replica_cells(queue: ReplicaQueue) -> list[str]:
    pools = []
    for pool in PoolKind:
        used, size = queue.slots.get(pool, Slots())
        if used is None or (pool is PoolKind.COMMON and not used):
            pools.append("")
        else:
            pools.append(f"{pool} pool {used}/{size or '?'}")
    work = f"{len(queue.entries):,} queued" if queue.is_complete else "queue not fully read"
    if queue.uncopied:
        work += f", {queue.uncopied:,} not copied"
    pointer = "unknown" if queue.log_pointer is None else queue.log_pointer
    return [queue.replica, f"log_pointer {pointer}", *pools, work]


def _entry_branches(entries: Sequence[Mapping[str, Any]]) -> Iterator[Branch]:
    for entry, line in zip(entries, aligned([_entry_cells(entry) for entry in entries]), strict=True):
        yield Branch(3, line, wraps=True)
        if entry.get("last_exception"):
            yield Branch(4, f"Last error: {entry['last_exception']}", wraps=True)
        if entry.get("postpone_reason") and entry["state"] != "running":  # a server never clears it
            yield Branch(4, entry["postpone_reason"], wraps=True)


def _entry_cells(entry: Mapping[str, Any]) -> list[str]:
    pool = f"{entry['pool']} pool" if entry["pool"] else ""
    attempts = counted(entry["num_tries"], "attempt") if entry.get("num_tries") else ""
    return [entry["node_name"], entry["type"], entry["new_part_name"], pool, entry["state"] or "", attempts]
