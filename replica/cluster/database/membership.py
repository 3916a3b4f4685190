"""Add, list and remove the replicas of a database. All functions raise CoordinationError, and can be repeated.

ClickHouse: DatabaseReplicated.cpp, `createDatabaseNodesInZooKeeper`, `createReplicaNodesInZooKeeper`, `dropReplica`.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import groupby
from urllib.parse import unquote

from coordinator.api import BadVersion, Check, Create, Delete, MultiFailed, NodeExists, NoNode, Operation, Set
from replica.api.errors import BadArguments, ReplicaAlreadyExists
from replica.cluster.database.log import MEMBERSHIP_CHANGE, append, remove_if_present
from replica.cluster.database.znodes import DATABASE_MARK, DROPPED_MARK, DatabaseZnodes
from replica.protocol.topology import Shard
from replica.replication.keeper.batches import batches
from replica.replication.keeper.session import ServerSession, ensure_path
from replica.storage.runtime.cancellation import to_the_end


@dataclass(frozen=True, slots=True)
class DatabaseMember:
    """`name` is `shard|replica`, and `lag` is the distance of its `log_ptr` from `max_log_ptr`."""

    name: str
    server: str
    is_active: bool
    lag: int | None


async def read_members(session: ServerSession, znodes: DatabaseZnodes) -> list[DatabaseMember]:
    replicas = [replace(znodes, name=name) for name in sorted(await session.children(znodes.replicas))]
    paths = [path for replica in replicas for path in (replica.replica, replica.active, replica.log_ptr)]
    *found, end = await session.get_many([*paths, znodes.max_log_ptr])
    members = []
    for replica, host, active, pointer in zip(replicas, found[::3], found[1::3], found[2::3], strict=True):
        if host and host[0] != DROPPED_MARK:
            lag = None
            if end and pointer and end[0].isdigit() and pointer[0].isdigit():
                lag = max(0, int(end[0]) - int(pointer[0]))
            members.append(DatabaseMember(replica.name, unquote(host[0].partition(b":")[0]), active is not None, lag))
    return members


def shards_of(members: Sequence[DatabaseMember]) -> tuple[Shard, ...]:
    """Return the layout of the database's own cluster, which has no `internal_replication` (Cluster.cpp)."""
    shards = groupby(members, lambda member: member.name.partition("|")[0])
    return tuple(Shard(tuple(member.server for member in shard), internal_replication=False) for _, shard in shards)


async def register(
    session: ServerSession,
    znodes: DatabaseZnodes,
    host_id: str,
    name: str,
    logs_to_keep: int,
    metadata: Mapping[str, str],
) -> None:
    """Create the database or join it. `host_id` is `host:port:uuid`. Raises BadArguments and ReplicaAlreadyExists.

    A new database gets the `metadata` of its tables in the same multi, so that no replica recovers from a part of it.
    """
    await session.sync("/")
    while True:
        paths = [znodes.root, znodes.replicas, znodes.max_log_ptr, znodes.replica, znodes.log_ptr]
        root, replicas, end, own, pointer = await session.get_many(paths)
        if root is None:
            if parent := znodes.root.rpartition("/")[0]:
                await ensure_path(session, parent)
            operations = [*_database_creation(znodes, name, logs_to_keep), *_replica_creation(znodes, host_id, b"1")]
            for table, text in sorted(metadata.items()):
                operations.append(Create(znodes.table(table), text.encode(errors="surrogateescape")))
        elif root[0] == DATABASE_MARK and replicas is None:
            await _remove_abandoned(session, znodes)
            continue
        elif root[0] != DATABASE_MARK or end is None:
            raise BadArguments(
                f"Cannot add new database replica: provided path {znodes.root} already contains some data and it "
                "does not look like Replicated database path. Choose another path"
            )
        elif own is None:
            operations = [*_replica_creation(znodes, host_id, end[0]), Check(znodes.max_log_ptr, end[1].version)]
        elif own[0].rpartition(b":")[0] == host_id.encode().rpartition(b":")[0] and pointer and pointer[0] == b"0":
            operations = [Set(znodes.replica, host_id.encode(), own[1].version)]  # left by an interrupted CREATE
        else:
            raise replica_exists(znodes, own[0])
        try:
            await session.multi_checked(operations)
            return
        except MultiFailed as failure:
            if not isinstance(failure.error, BadVersion | NodeExists | NoNode):
                raise failure.error from None


def replica_exists(znodes: DatabaseZnodes, host_id: bytes) -> ReplicaAlreadyExists:
    return ReplicaAlreadyExists(
        f"Replica {znodes.name.partition('|')[2]} of shard {znodes.shard} of replicated database at {znodes.root} "
        f"already exists. Replica host ID: '{host_id.decode(errors='replace')}'. Use another name, such as "
        f"'{{replica}}'. If that server is gone, run SYSTEM DROP DATABASE REPLICA '{znodes.name}' FROM ZKPATH "
        f"'{znodes.root}'"
    )


def _database_creation(znodes: DatabaseZnodes, name: str, logs_to_keep: int) -> list[Operation]:
    counter = f"{znodes.root}/counter"
    return [
        Create(znodes.root, DATABASE_MARK),
        *map(Create, (znodes.log, znodes.replicas, znodes.metadata, counter, f"{counter}/cnt-")),
        Delete(f"{counter}/cnt-"),  # entries start at 1, since a log_ptr of 0 marks a new replica
        Create(znodes.max_log_ptr, b"1"),
        Create(znodes.logs_to_keep, b"%d" % logs_to_keep),
        Create(f"{znodes.root}/first_replica_database_name", name.encode()),
    ]


def _replica_creation(znodes: DatabaseZnodes, host_id: str, max_log_ptr: bytes) -> list[Operation]:
    return [
        Create(znodes.replica, host_id.encode()),
        Create(znodes.log_ptr, b"0"),
        Create(znodes.digest, b"0"),
        Create(f"{znodes.replica}/replica_group"),
        Create(znodes.max_log_ptr_at_creation, max_log_ptr),
    ]


async def unregister(session: ServerSession, znodes: DatabaseZnodes) -> None:
    """Remove a replica, and the database with its last one. Raises BadArguments if the replica is active."""
    try:
        await session.multi_checked([Create(znodes.active), Delete(znodes.active), Set(znodes.replica, DROPPED_MARK)])
        await to_the_end(append(session, znodes, MEMBERSHIP_CHANGE))
        await session.multi_checked([*map(Delete, await _subtree(session, znodes.replica))])
    except MultiFailed as failure:
        if isinstance(failure.error, NodeExists):
            raise BadArguments(
                f"Replica {znodes.name} is active, cannot drop it (database path: {znodes.root}). Run DROP DATABASE "
                "on its server"
            ) from None
        if not isinstance(failure.error, NoNode):
            raise failure.error from None
    await remove_if_present(session, znodes.replicas)  # fails unless it is empty
    if not await session.exists(znodes.replicas):
        await _remove_abandoned(session, znodes)


async def _remove_abandoned(session: ServerSession, znodes: DatabaseZnodes) -> None:
    """Each multi requires that `replicas` is absent, so that it cannot hit a new database at the same path."""
    guard: list[Operation] = [Create(znodes.replicas), Delete(znodes.replicas)]
    with suppress(NoNode):
        for batch in batches(session, await _subtree(session, znodes.root), lambda path: [Delete(path)], guard, None):
            try:
                await session.multi_checked([*guard, *map(Delete, batch)])
            except MultiFailed as failure:
                if not isinstance(failure.error, NoNode | NodeExists):
                    raise failure.error from None
                return  # another server was faster


async def _subtree(session: ServerSession, path: str) -> list[str]:
    """Return the paths, children first."""
    children = [f"{path}/{name}" for name in await session.children(path)]
    paths = []
    for child, znode in zip(children, await session.get_many(children) if children else [], strict=True):
        paths += await _subtree(session, child) if znode and znode[1].num_children else [child]
    return [*paths, path]
