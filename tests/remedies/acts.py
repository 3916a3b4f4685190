"""What an operator does before running `check`. A statement that does not fit the fault simply fails."""

from __future__ import annotations

import asyncio
import re
from contextlib import suppress

from clickhouse_sim.simulation.world.tape import Tape
from replica.api.rows import Scan
from replica.replication.background.attach import FORCE_FILE
from replica.storage.parts.file_names import DETACHED, table_folder
from tests.remedies.deployment import Deployment
from tests.remedies.inventory import Inventory, detached_folders, union

_EFFECT_SECONDS = 60
_PART_NAME = re.compile(r"\d+_\d+_\d+_\d+(_\d+)?")


async def _restore(cluster: Deployment, server: str) -> None:
    await cluster.server(server).started.wait()
    for row in (await cluster.server(server).scan(Scan("system", "replicas"))).to_pylist():
        if row["is_readonly"]:
            await cluster.succeeds(server, f"SYSTEM RESTORE REPLICA `{row['database']}`.`{row['table']}`")


async def restore_lagging(cluster: Deployment, tape: Tape, server: str) -> None:
    """Restore the replica that has the fewest rows."""
    active = Inventory(cluster).active
    if running := [name for name in cluster.shard(server) if name in cluster.world.running]:
        await _restore(cluster, min(running, key=lambda name: sum(active[name, t].total() for t in cluster.judged)))


async def restore_any(cluster: Deployment, tape: Tape, server: str) -> None:
    await _restore(cluster, tape.choose("server", cluster.world.running))


async def restore_all(cluster: Deployment, tape: Tape, server: str) -> None:
    remaining = list(cluster.world.running)
    while remaining:
        await _restore(cluster, remaining.pop(tape.draw("server", len(remaining))))


async def force_restore_data(cluster: Deployment, tape: Tape, server: str) -> None:
    """Follow the advice in the server's error message."""
    for name in tape.choose("where", ([server], cluster.replicas)):
        with suppress(OSError):  # the disk is full
            cluster.world.images[name].make_folder(FORCE_FILE.rpartition("/")[0])
            cluster.world.images[name].write(FORCE_FILE, b"")
        await cluster.restart(name)


async def restart_servers(cluster: Deployment, tape: Tape, server: str) -> None:
    for name in tape.choose("where", ([server], cluster.replicas)):
        await cluster.restart(name)


async def drop_replica(cluster: Deployment, tape: Tape, server: str) -> None:
    """Drop the replica that has the fault, which works only if it is not active."""
    for peer in [name for name in cluster.shard(server) if name != server and name in cluster.world.running][:1]:
        for table in cluster.judged:
            await cluster.succeeds(peer, f"SYSTEM DROP REPLICA '{server}' FROM TABLE {'.'.join(table)}")


async def attach_directory(cluster: Deployment, tape: Tape, server: str) -> None:
    """Make the tables writable, and attach one directory of detached/ without comparing its rows."""
    await restore_all(cluster, tape, server)
    await asyncio.sleep(20)
    found = [
        (name, table, path)
        for name in cluster.world.running
        for path in detached_folders(cluster.world.images[name])
        for table in cluster.judged
        if path.startswith(f"{table_folder(*table)}/") and _PART_NAME.search(path)
    ]
    if found:
        name, table, path = tape.choose("directory", found)
        part = _PART_NAME.search(path)[0]
        with suppress(OSError):  # the name without the prefix is taken
            cluster.world.images[name].rename(path, f"{table_folder(*table)}/{DETACHED}/{part}", fsync=True)
        await cluster.succeeds(name, f"ALTER TABLE {'.'.join(table)} ATTACH PART '{part}'")


async def _is_restored(cluster: Deployment, table: tuple[str, ...], servers: list[str]) -> bool:
    query = f"SELECT is_readonly FROM system.replicas WHERE database = '{table[0]}' AND table = '{table[1]}'"
    running = [name for name in servers if name in cluster.world.running]
    return bool(cluster.keeper_lost_at) and "(0)" in [await cluster.sql(name, query) for name in running]


ACTS = {
    act.__name__: act
    for act in (
        *(restore_lagging, restore_any, restore_all, force_restore_data),
        *(restart_servers, drop_replica, attach_directory),
    )
}


async def act(cluster: Deployment, tape: Tape, name: str, server: str) -> None:
    """Act, and excuse the rows that this destroys, doubles or revives. Those that it only detaches are still needed.

    A restore discards the pending mutations, so any deleted row that a disk still has may come back.
    """
    before = Inventory(cluster)
    await ACTS[name](cluster, tape, server)
    await asyncio.sleep(_EFFECT_SECONDS)
    after = Inventory(cluster)
    was_stored, is_stored = before.on_disks(), after.on_disks()
    for table, servers, rows in after.shards():
        active = union(after.active[name, table] for name in servers)
        rows.destroyed += (rows.needed() & was_stored) - is_stored
        rows.doubled += rows.surplus_in(active)
        back = rows.detached & active.keys()
        if cluster.keeper_lost_at or name == "attach_directory":
            back |= rows.deleted & is_stored.keys()
        if await _is_restored(cluster, table, servers):  # no later remedy can know of these DELETEs
            rows.undeleted -= back
        rows.optional |= back
        rows.deleted -= back
        rows.detached -= back
