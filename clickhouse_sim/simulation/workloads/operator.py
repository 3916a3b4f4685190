"""An operator that runs OPTIMIZE, stops, syncs and restarts replicas, and alters settings."""

from __future__ import annotations

import asyncio
from itertools import product

from clickhouse_sim.simulation.harness.client import SimulatedClient
from clickhouse_sim.simulation.harness.waiting import pause
from coordinator.api import NoNode, NotEmpty, Session
from coordinator.clients.local_service import LocalService
from replica.api.commands import (
    Action,
    AlterSettings,
    Command,
    OptimizeTable,
    RestartReplica,
    RestoreReplica,
    SwitchAction,
    SyncMode,
    SyncReplica,
)
from replica.server.service.server import DEFAULT_DATABASE
from replica.storage.runtime.environment import Chance

_WAYS = (
    OptimizeTable(DEFAULT_DATABASE, "t"),
    OptimizeTable(DEFAULT_DATABASE, "t", partition="1"),
    OptimizeTable(DEFAULT_DATABASE, "t", final=True),
    OptimizeTable(DEFAULT_DATABASE, "t", partition_id="0", final=True, deduplicate=True),
    OptimizeTable(DEFAULT_DATABASE, "t", deduplicate=True, deduplicate_by=("k",)),
)

# Settings that no invariant depends on, with values that change which replica merges which parts, and when.
_SETTINGS = {
    "always_fetch_merged_part": "1",
    "prefer_fetch_merged_part_time_threshold": "0",
    "max_replicated_merges_in_queue": "1",
    "min_age_to_force_merge_seconds": "1",
    "max_replicated_fetches_network_bandwidth": "2000",
    "max_replicated_sends_network_bandwidth": "2000",
    "sleep_before_commit_local_part_in_replicated_table_ms": "1500",
}

_ACTIONS = (Action.MERGES, Action.FETCHES, Action.REPLICATION_QUEUES, Action.PULLING_REPLICATION_LOG)
_SECOND_STOPS = ((), *((action,) for action in _ACTIONS))


async def optimize_now_and_again(
    client: SimulatedClient, chance: Chance, replicas: list[str], times: int, pause_seconds: int
) -> None:
    """Run OPTIMIZE at random times, ignoring errors."""
    for _ in range(times):
        await pause(chance, pause_seconds, "pause before OPTIMIZE")
        command = chance.choose("way to OPTIMIZE", _WAYS)
        await client.try_execute(chance.choose("replica to OPTIMIZE", replicas), command)


async def intervene_now_and_again(
    client: SimulatedClient,
    chance: Chance,
    replicas: list[str],
    times: int,
    pause_seconds: int,
    *,
    two_stops: bool = False,
) -> None:
    """Run statements on random replicas, and later try to undo each stop or change.

    With `two_stops` a second action may be stopped while the first is, and is let go after it.
    """
    for _ in range(times):
        await pause(chance, pause_seconds)
        replica = chance.choose("replica to intervene on", replicas)
        what = chance.choose("intervention", (Action, SyncMode, RestartReplica, AlterSettings))
        if what is Action:
            actions = [chance.choose("action to stop", _ACTIONS)]
            if two_stops:
                actions += chance.choose("action to stop as well", _SECOND_STOPS)
            for number, (stop, action) in enumerate(product((True, False), actions)):
                if number:
                    await pause(chance, pause_seconds)
                await client.try_execute(replica, SwitchAction(action, stop, DEFAULT_DATABASE, "t"))
        elif what is SyncMode:
            await client.try_execute(
                replica, SyncReplica(DEFAULT_DATABASE, "t", chance.choose("way to sync", tuple(SyncMode)))
            )
        elif what is AlterSettings:
            name = chance.choose("setting to alter", tuple(_SETTINGS))
            await client.try_execute(replica, AlterSettings(DEFAULT_DATABASE, "t", {name: _SETTINGS[name]}))
            await pause(chance, pause_seconds)
            await client.try_execute(replica, AlterSettings(DEFAULT_DATABASE, "t", reset=(name,)))
        else:
            await client.try_execute(replica, RestartReplica(DEFAULT_DATABASE, "t"))


async def let_everything_go(client: SimulatedClient, replicas: list[str]) -> None:
    """Start on each replica what may be stopped there, and reset what may be altered, until that is known."""
    commands: list[Command] = [SwitchAction(action, False, DEFAULT_DATABASE, "t") for action in _ACTIONS]
    commands.append(AlterSettings(DEFAULT_DATABASE, "t", reset=tuple(_SETTINGS)))
    for replica in replicas:
        for command in commands:
            while not await client.try_execute(replica, command):
                await asyncio.sleep(1)


async def lose_tree(session: Session, root: str) -> None:
    """Remove the znode with all that is below it, whatever is made there meanwhile."""
    try:
        for name in await session.children(root):
            await lose_tree(session, f"{root}/{name}")
        await session.delete(root)
    except NoNode:
        return
    except NotEmpty:
        await lose_tree(session, root)


async def restore(client: SimulatedClient, replica: str, service: LocalService, path: str) -> None:
    """Ask for RESTORE REPLICA until the replica's znode at `path` is there; its parts may still be on their way."""
    while path not in service.processor.tree.nodes():
        await client.try_execute(replica, RestoreReplica(DEFAULT_DATABASE, "t"))
        await asyncio.sleep(1)
