"""The steps that check a scenario's first table."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Any

from clickhouse_sim.simulation.harness.cluster import SimulatedCluster
from clickhouse_sim.simulation.model.client_history import block_of
from clickhouse_sim.simulation.model.errors import ScenarioError
from clickhouse_sim.simulation.scenarios.scenario import Step
from coordinator.api import Session
from replica.api.errors import ClickHouseError
from replica.api.rows import Scan

EXPECTATIONS = ("once", "not there", "parts", "queue", "readonly", "writable")


async def unmet(step: Step, cluster: SimulatedCluster, table: tuple[str, str], session: Session) -> str:
    """Return what is wrong, or an empty string."""
    if step.kind in ("once", "not there"):
        keys = block_of(int(step.values["block"])).column("k").to_pylist()
        for name in step.values["names"].split():
            copies = Counter((await cluster.server(name).scan(Scan(*table, ["k"]))).column("k").to_pylist())
            if set(found := [copies[key] for key in keys]) != {int(step.kind == "once")}:
                return f"{name} has its rows {found} times"
        return ""
    who = step.values["who"]
    if step.kind == "parts":
        active = sorted(row["name"] for row in await _system_rows(cluster, who, "parts", table) if row["active"])
        return "" if active == sorted(step.values["parts"].split()) else f"it has {' '.join(active) or 'none'}"
    if table not in cluster.tables:
        raise ScenarioError(f"line {step.line}: {table[1]} is not a replicated table")
    if step.kind == "queue":
        znodes = cluster.tables[table].replica(who)
        if who in cluster.world.running:  # it may have another name, or be in another shard
            znodes = cluster.server(who).replicated_table(*table).state.znodes
        waiting = await session.children(znodes.queue)
        return "" if len(waiting) == int(step.values["count"]) else f"it has {len(waiting)}"
    is_readonly = all(row["is_readonly"] for row in await _system_rows(cluster, who, "replicas", table))
    return "" if is_readonly == (step.kind == "readonly") else "it is not"


async def cluster_work(cluster: SimulatedCluster) -> str:
    """Return an unfinished ON CLUSTER statement, send queue or part move of a running server, or an empty string."""
    for name in cluster.world.running:
        server = cluster.server(name)
        unfinished: dict[str, Callable[[dict[str, Any]], bool]] = {}
        if cluster.world.on_start is not None:
            unfinished["distributed_ddl_queue"] = lambda row: row["status"] != "Finished"
        if cluster.config(name).topology().shards:
            unfinished["distribution_queue"] = lambda row: bool(row["data_files"] and not row["is_blocked"])
            unfinished["part_moves_between_shards"] = lambda row: row["state"] not in ("DONE", "CANCELLED")
        for table, is_unfinished in unfinished.items():
            try:
                if any(map(is_unfinished, (await server.scan(Scan("system", table))).to_pylist())):
                    return f"{name} has unfinished work in system.{table}"
            except ClickHouseError as error:
                return f"{name} cannot read system.{table}: {error.message}"
    return ""


async def _system_rows(
    cluster: SimulatedCluster, who: str, name: str, table: tuple[str, str]
) -> list[dict[str, Any]]:
    rows = (await cluster.server(who).scan(Scan("system", name))).to_pylist()
    return [row for row in rows if (row["database"], row["table"]) == table]
