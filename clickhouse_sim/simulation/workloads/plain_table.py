"""Partition commands and deduplication window changes for a non-replicated table."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace

from clickhouse_sim.simulation.harness.client import SimulatedClient
from clickhouse_sim.simulation.harness.waiting import pause
from clickhouse_sim.simulation.model.standard_table import DEFINITION
from clickhouse_sim.simulation.properties.plain.statements import Statement, Statements
from replica.api.commands import (
    AlterSettings,
    AttachPartition,
    CreateTable,
    DropDetached,
    DropPart,
    DropPartition,
    Engine,
    OptimizeTable,
    PartitionCommand,
)
from replica.api.errors import ClickHouseError, NetworkError
from replica.server.service.server import DEFAULT_DATABASE
from replica.storage.runtime.environment import Chance

WINDOW = "non_replicated_deduplication_window"

_PARTITIONS = ("0", "1")
_KINDS = (
    "drop",
    "detach",
    "drop part",
    "detach part",
    "detach part",
    "attach",
    "attach",
    "attach",
    "drop detached",
    "truncate",
    "optimize",
    "optimize",
)


def plain_table(settings: Mapping[str, str]) -> CreateTable:
    """The standard table, on one server only."""
    return replace(DEFINITION, engine=Engine.MERGE_TREE, zookeeper_path="", replica_name="", settings=dict(settings))


async def change_partitions(
    client: SimulatedClient,
    chance: Chance,
    server: str,
    times: int,
    pause_seconds: int,
    statements: Statements,
    active_parts: Callable[[], Sequence[str]],
    ended: Callable[[Statement, bool], None],
    now: Callable[[], float],
) -> None:
    """Run random statements. `ended` receives each that gets a response, and whether it succeeded."""
    for _ in range(times):
        await pause(chance, pause_seconds)
        command = _command(chance, active_parts())
        if isinstance(command, OptimizeTable):
            await client.try_execute(server, command)
        elif command is not None:
            statement = statements.begin(command, now())
            try:
                await client.execute(server, command)
            except NetworkError:
                continue  # it may still be executed
            except ClickHouseError:
                ended(statement, False)
            else:
                ended(statement, True)


def _command(chance: Chance, active_parts: Sequence[str]) -> PartitionCommand | OptimizeTable | None:
    kind = chance.choose("statement", _KINDS)
    partition = chance.choose("partition", _PARTITIONS)
    match kind:
        case "optimize":
            return OptimizeTable(
                DEFAULT_DATABASE, "t", partition=partition, final=chance.choose("final", (True, False))
            )
        case "attach":
            return AttachPartition(DEFAULT_DATABASE, "t", chance.choose("partition to attach", ("", partition)))
        case "drop detached":
            return DropDetached(DEFAULT_DATABASE, "t", partition, allow_drop_detached=True)
        case "drop part" | "detach part":
            if not active_parts:
                return None
            part = chance.choose("part to drop", active_parts)
            return DropPart(DEFAULT_DATABASE, "t", part, kind == "detach part")
    everything = DropPartition(DEFAULT_DATABASE, "t", detach=kind == "detach")
    return everything if kind == "truncate" else replace(everything, partition=partition)


async def change_window(
    client: SimulatedClient, chance: Chance, server: str, times: int, pause_seconds: int, windows: Sequence[int]
) -> None:
    """Repeatedly try to switch to another of these windows."""
    for _ in range(times):
        await pause(chance, 4 * pause_seconds)
        window = str(chance.choose("other window", windows))
        await client.try_execute(server, AlterSettings(DEFAULT_DATABASE, "t", {WINDOW: window}))
