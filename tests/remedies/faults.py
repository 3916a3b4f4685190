"""Faults that last until an operator acts. Each gets a running server, and notes the rows that it destroys."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import NamedTuple

from clickhouse_sim.simulation.world.clock import EPOCH
from coordinator.core.tree import Tree
from replica.storage.parts.file_names import table_folder
from tests.remedies.deployment import DISTRIBUTED, TABLE, Deployment, Keys, TableName
from tests.remedies.inventory import keys_on_disk, stored_parts, union

_ACTIONS = ("FETCHES", "MERGES", "REPLICATION QUEUES", "PULLING REPLICATION LOG", "REPLICATED SENDS")
_MODIFY = "MODIFY COLUMN v UInt8"
_FAILING = (
    "DELETE WHERE toUInt8(v) = 1",
    "UPDATE x = toInt64(v) WHERE k > 0",
    _MODIFY,
    "DELETE WHERE k % (k - k) = 1",
)


class Injected(NamedTuple):
    name: str
    server: str


def _table(cluster: Deployment) -> TableName:
    return cluster.tape.choose("table", cluster.with_rows)


async def switch(cluster: Deployment, verb: str, action: str, servers: list[str]) -> None:
    for server in sorted(set(servers).intersection(cluster.world.running)):
        await cluster.succeeds(server, f"SYSTEM {verb} {action}")


@asynccontextmanager
async def with_equal_events(cluster: Deployment, servers: list[str]):
    """If the seed has equal rows, send a block before the body and again after it.

    Both go to one server, so that the replica with the most copies of a row has all of its events.
    """
    if not cluster.has_equal_rows:
        yield
        return
    server, blocks = cluster.extra.choose("server", servers), [cluster.extra_block() for _ in cluster.with_rows]
    for table, block in zip(cluster.with_rows, blocks, strict=True):
        await cluster.insert_event(server, table, block)
    await asyncio.sleep(2)
    yield
    for table, block in zip(cluster.with_rows, blocks, strict=True):
        await cluster.insert_event(server, table, block)


@asynccontextmanager
async def _lagging(cluster: Deployment, server: str):
    """Let the replicas of a shard differ in inserts, merges and mutations when the fault comes."""
    shard = cluster.shard(server)
    stops = [(cluster.tape.choose("lag", (None, "FETCHES", "MERGES", "REPLICATION QUEUES")), name) for name in shard]
    stops = [(action, name) for action, name in stops if action and cluster.tape.choose("lags", (True, False))]
    async with with_equal_events(cluster, shard):
        for action, name in stops:
            await switch(cluster, "STOP", action, [name])
    if stops:
        for table in cluster.with_rows:
            for name in shard:
                await cluster.insert(name, table)
            await cluster.optimize(cluster.tape.choose("server", shard), table)
            await cluster.delete_some(cluster.tape.choose("server", shard), table)
    await asyncio.sleep(15)
    yield
    for action, name in stops:
        await switch(cluster, "START", action, [name])


@contextmanager
def _destroying(cluster: Deployment, server: str) -> Iterator[None]:
    def copies(table: TableName) -> Keys:
        return union(keys_on_disk(cluster, name, table) for name in cluster.shard(server))

    before = {table: copies(table) for table in cluster.judged}
    yield
    for table, keys in before.items():
        cluster.rows_of(table, server).destroyed += keys - copies(table)
    if cluster.keeper_lost_at:
        _forget_deletes(cluster)


def _forget_deletes(cluster: Deployment) -> None:
    """Without Keeper, the only record of a DELETE is a part that has a key's neighbour but not the key."""
    for (table, shard), rows in cluster.rows.items():
        names = (name for name in cluster.replicas if cluster.topology.shard_of(name) == shard)
        disks = [keys_on_disk(cluster, name, table) for name in names]
        rows.undeleted |= {
            key for key in rows.deleted if not any(key + 2 in keys and key not in keys for keys in disks)
        }


async def lost_volume(cluster: Deployment, server: str) -> None:
    async with _lagging(cluster, server):
        with _destroying(cluster, server):
            cluster.replace_machine(server)
        for shard in cluster.topology.shards:
            delivered = {key for name in shard.replicas for key in keys_on_disk(cluster, name, TABLE)}
            rows = cluster.rows_of(TABLE, shard.replicas[0])
            rows.destroyed |= Counter(cluster.queued_on[server] - delivered - rows.detached) & rows.sent
        await asyncio.sleep(40)


def lose_keeper(cluster: Deployment) -> None:
    service = cluster.world.service
    for session in service.session_ids():
        service.expire(session)
    service.processor.tree = Tree()
    cluster.keeper_lost_at = EPOCH + cluster.world.now()
    _forget_deletes(cluster)


async def lost_keeper(cluster: Deployment, server: str) -> None:
    behind = [server] if cluster.must_lag else []
    async with _lagging(cluster, server):
        await switch(cluster, "STOP", "FETCHES", behind)
        if behind:
            peer = cluster.extra.choose("server", [name for name in cluster.shard(server) if name != server])
            await cluster.insert_event(peer, TABLE, cluster.extra_block())
        lose_keeper(cluster)
        await switch(cluster, "START", "FETCHES", behind)
        if cluster.tape.choose("servers restart", (True, False)):
            for name in cluster.world.running:
                await cluster.restart(name)
        await asyncio.sleep(20)


async def wrong_host_name(cluster: Deployment, server: str) -> None:
    cluster.misnamed.add(server)
    await cluster.restart(server)


async def failing_mutation(cluster: Deployment, server: str) -> None:
    table, command = _table(cluster), cluster.tape.choose("failing mutation", _FAILING)
    held = cluster.shard(server) * cluster.tape.choose("one entry applies all", (1, 1, 0))
    await switch(cluster, "STOP", "MERGES", held)
    await cluster.delete_some(server, table)
    cluster.failing_mutations.append(command)
    await cluster.succeeds(
        server, f"SET alter_sync = 0, distributed_ddl_task_timeout = 10; ALTER TABLE {'.'.join(table)} {command}"
    )
    await cluster.delete_some(server, table)
    await switch(cluster, "START", "MERGES", held)


async def full_disk(cluster: Deployment, server: str) -> None:
    cluster.world.images[server].full = True


async def too_many_parts(cluster: Deployment, server: str) -> None:
    settings = "parts_to_throw_insert = 14"
    if cluster.tape.choose("merges are", ("stopped", "stopped", "disabled")) == "disabled":
        settings += ", max_replicated_merges_in_queue = 0"
    else:
        await switch(cluster, "STOP", "MERGES", cluster.shard(server))
    for name in cluster.shard(server):
        await cluster.succeeds(name, f"ALTER TABLE t MODIFY SETTING {settings}")
    for _ in range(14):
        await cluster.insert(server, TABLE)


async def broken_parts(cluster: Deployment, server: str) -> None:
    """A power loss leaves damaged files, or the table's directory is gone."""
    table, image = _table(cluster), cluster.world.images[server]
    async with _lagging(cluster, server):
        cluster.world.crash(server, lose_unsynced=False)
        with _destroying(cluster, server):
            parts, folder = list(stored_parts(image, table)), table_folder(*table)
            if cluster.tape.choose("damage", ("files", "files", "directory")) == "directory" and parts:
                image.remove(folder)
            else:
                for part in {cluster.tape.choose("part", parts) for _ in parts[:3]}:
                    image.corrupt(f"{folder}/{part}/data.arrow", 100)
        await cluster.restart(server)
        await asyncio.sleep(40)


async def blocked_send_queue(cluster: Deployment, server: str) -> None:
    await cluster.succeeds(server, "SYSTEM STOP DISTRIBUTED SENDS")
    for _ in range(cluster.tape.choose("queued inserts", (1, 8))):
        await cluster.insert(server, DISTRIBUTED)


async def stopped_action(cluster: Deployment, server: str) -> None:
    servers = cluster.tape.choose("where", ([server], cluster.shard(server)))
    await switch(cluster, "STOP", cluster.tape.choose("action", _ACTIONS), servers)


async def stopped_server(cluster: Deployment, server: str) -> None:
    await cluster.world.stop(server)


async def detached_table(cluster: Deployment, server: str) -> None:
    await cluster.succeeds(server, "DETACH TABLE t")


FAULTS = (
    *(lost_volume, lost_volume, lost_keeper, lost_keeper, failing_mutation, failing_mutation),
    *(wrong_host_name, full_disk, too_many_parts, broken_parts, blocked_send_queue, stopped_action),
    *(stopped_server, detached_table),
)


async def inject(cluster: Deployment) -> list[Injected]:
    """Cause one or two different faults."""
    tape, injected = cluster.tape, {}
    for _ in range(tape.choose("faults", (1, 2))):
        possible = [fault for fault in FAULTS if fault is not blocked_send_queue or DISTRIBUTED in cluster.others]
        if _MODIFY in cluster.failing_mutations:  # a documented limit: without its znode, it leaves no trace
            possible = [fault for fault in possible if fault is not lost_keeper]
        fault = tape.choose("fault", [fault for fault in possible if fault.__name__ not in injected])
        injected[fault.__name__] = server = tape.choose("server", cluster.world.running)
        await fault(cluster, server)
    return [Injected(*fault) for fault in injected.items()]
