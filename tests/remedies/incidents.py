"""Faults after public reports: Keeper, the macros or the definitions do not fit the disks. Each comes alone."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from clickhouse_sim.rehearsal.operations import set_znode
from clickhouse_sim.simulation.world.clock import SimulatedClock
from coordinator.clients.local_service import LocalService
from coordinator.core.tree import Tree
from replica.api.rows import Scan
from tests.remedies.deployment import COLUMNS, IN_DATABASE, KEYS, TABLE, Deployment, replicated
from tests.remedies.faults import lose_keeper, lost_volume, with_equal_events

_UNSHARED = ("default", "u")
_ROOT = "/databases/app"


async def restored_keeper(
    cluster: Deployment, server: str, since_backup: Callable[[], Awaitable[None]] | None = None
) -> None:
    service = cluster.world.service
    async with with_equal_events(cluster, cluster.shard(server)):
        backup = {path: node for path, node in service.processor.tree.nodes().items() if not node.owner}
    if since_backup:
        await since_backup()
    for _ in range(cluster.tape.choose("inserts since the backup", (1, 3))):
        await cluster.insert_everywhere()
    if cluster.tape.choose("merges since the backup", (True, False)):
        await cluster.optimize(server, TABLE)
    await asyncio.sleep(20)
    for session in service.session_ids():
        service.expire(session)
    service.processor.tree, cluster.is_keeper_restored = Tree.from_nodes(backup), True
    if cluster.tape.choose("servers restart", (True, False)):
        for name in cluster.world.running:
            await cluster.restart(name)
    await asyncio.sleep(20)


async def empty_database_root(cluster: Deployment, server: str) -> None:
    """ClickHouse 25.5 creates these znodes when it starts after Keeper has lost its data."""
    mark = cluster.world.service.processor.tree.nodes()[_ROOT].data
    for name in cluster.replicas:
        await cluster.world.stop(name)
    lose_keeper(cluster)
    session = await cluster.observer()
    await set_znode(session, _ROOT, mark)
    values = dict.fromkeys(("log", "replicas", "metadata", "counter/cnt-"), b"")
    for name, value in (values | {"max_log_ptr": b"1", "logs_to_keep": b"1000"}).items():
        await set_znode(session, f"{_ROOT}/{name}", value)
    await session.delete(f"{_ROOT}/counter/cnt-")
    await session.close()
    for name in cluster.replicas:
        await cluster.restart(name)
    await asyncio.sleep(20)


async def _create_unshared(cluster: Deployment, engines: dict[str, str]) -> None:
    """Create and fill one more table, with these engines on some servers."""
    for name in cluster.replicas:
        await cluster.sql(name, f"CREATE TABLE u {COLUMNS} {engines.get(name, replicated('u'))} {KEYS}")
    cluster.with_rows.append(_UNSHARED)
    cluster.unshared.add(_UNSHARED)
    for name in [*cluster.replicas, min(engines)]:
        await cluster.insert(name, _UNSHARED)
    if cluster.has_equal_rows:
        await _add_equal_rows(cluster, min(engines))


async def _add_equal_rows(cluster: Deployment, server: str) -> None:
    """Give two unshared copies equal parts. Only the application knows whether they are one event or two."""
    servers = [server, cluster.extra.choose("server", [name for name in cluster.shard(server) if name != server])]
    if cluster.extra.choose("equal rows are", ("events", "events", "copies")) == "copies":
        await cluster.insert_copies(servers, _UNSHARED)
        return
    block = cluster.extra_block()
    cluster.rows_of(_UNSHARED, server).apart.update(block)
    for name in servers:
        await cluster.insert_event(name, _UNSHARED, block)


async def non_replicated_table(cluster: Deployment, server: str) -> None:
    await _create_unshared(cluster, dict.fromkeys(cluster.shard(server), "ENGINE = MergeTree"))


async def half_converted_table(cluster: Deployment, server: str) -> None:
    await _create_unshared(cluster, {server: "ENGINE = MergeTree"})


async def other_paths(cluster: Deployment, server: str) -> None:
    await _create_unshared(cluster, {server: replicated("elsewhere/u")})


async def half_dropped_replica(cluster: Deployment, server: str) -> None:
    """After a lost volume, an operator has dropped only the database's replica, and has created the database."""
    await lost_volume(cluster, server)
    peer = next(name for name in cluster.shard(server) if name != server)
    replica = f"{cluster.topology.shard_of(server)}|{server}"
    await cluster.sql(peer, f"SYSTEM DROP DATABASE REPLICA '{replica}' FROM DATABASE app")
    await cluster.succeeds(server, f"CREATE DATABASE app ENGINE = Replicated('{_ROOT}', '{{shard}}', '{{replica}}')")


async def new_replica(cluster: Deployment, server: str) -> None:
    """The server has no schema, and Keeper has no trace of it."""
    await lost_volume(cluster, server)
    peer = next(name for name in cluster.shard(server) if name != server)
    await cluster.sql(peer, f"SYSTEM DROP REPLICA '{server}'")
    if IN_DATABASE in cluster.with_rows:
        replica = f"{cluster.topology.shard_of(server)}|{server}"
        await cluster.sql(peer, f"SYSTEM DROP DATABASE REPLICA '{replica}' FROM DATABASE app")


async def view_on_some(cluster: Deployment, server: str) -> None:
    """A Replicated database would drop the view everywhere, so with no other view nothing happens."""
    views = [name for name in cluster.others if name[1].startswith(("to_", "storing")) and name[0] == "default"]
    if views:
        view = cluster.tape.choose("view", views)
        statement = cluster.tape.choose(
            "the view is", ("DROP TABLE {} SYNC", "DROP TABLE {} SYNC", "DETACH TABLE {}")
        )
        await cluster.sql(server, statement.format(view[1]))
        cluster.lacking_view = server, view


async def wrong_macro(cluster: Deployment, server: str) -> None:
    cluster.wrong_shards[server] = "99"
    await cluster.restart(server)


async def split_keeper(cluster: Deployment, server: str) -> None:
    """The server has got another Keeper, in which an operator has restored its tables."""
    cluster.other_keepers[server] = LocalService(SimulatedClock(asyncio.get_running_loop().time).now)
    await cluster.restart(server)
    await asyncio.sleep(20)
    for row in (await cluster.server(server).scan(Scan("system", "replicas"))).to_pylist():
        await cluster.sql(server, f"SYSTEM RESTORE REPLICA `{row['database']}`.`{row['table']}`")
    cluster.unshared.add(TABLE)
    await cluster.insert_everywhere()
    for _ in range(cluster.tape.choose("further inserts on that server", (0, 1, 3))):  # else the part names agree
        await cluster.insert(server, TABLE)


async def denied_permission(cluster: Deployment, server: str) -> None:
    cluster.denied.add(server)
    await cluster.insert_everywhere()


INCIDENTS = {
    fault.__name__: fault
    for fault in (
        *(restored_keeper, empty_database_root, non_replicated_table, half_converted_table, other_paths),
        *(half_dropped_replica, wrong_macro, split_keeper, denied_permission),
    )
}
WITH_DATABASE = {"empty_database_root": True, "half_dropped_replica": True, "split_keeper": False}
"""Whether an incident needs the Replicated database, or rules it out."""
