"""What is really wrong with a cluster, from its rows, its disks and new inserts. It uses nothing of the inspector."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Iterable
from contextlib import suppress
from typing import NamedTuple

from replica.api.errors import ClickHouseError
from tests.remedies.deployment import IN_DATABASE, STORING_VIEW, TARGET, Deployment, TableName

_REPLICATION_SECONDS = 20


class Defect(NamedTuple):
    """`what` is down, refused, no-table, unreadable, missing, duplicated, revived, differs, mutation or no-ddl."""

    what: str
    server: str
    table: TableName | None = None
    detail: str = ""

    def is_about_needed_rows(self, cluster: Deployment) -> bool:
        """Whether the server lacks needed rows, or the whole table."""
        return self.what in ("missing", "no-table", "unreadable") and self.table in cluster.judged


async def defects(cluster: Deployment, *, probes: bool = True) -> list[Defect]:
    """With `probes`, first try an insert and a DDL statement on each server."""
    found = [Defect("down", name) for name in cluster.replicas if name not in cluster.world.running]
    if probes:
        found += (Defect("refused", *place, error) for place, error in (await cluster.insert_everywhere()).items())
        found += [defect async for defect in _ddl_defects(cluster)]
        await asyncio.sleep(_REPLICATION_SECONDS)
    for server in cluster.world.running:
        tables = (await cluster.server(server).scan("system", "tables")).to_pylist()
        present = {(row["database"], row["name"]) for row in tables}
        found += (Defect("no-table", server, table) for table in {*cluster.judged, *cluster.others} - present)
        for table in sorted(present.intersection(cluster.judged)):
            found += await _row_defects(cluster, server, table)
        mutations = (await cluster.server(server).scan("system", "mutations")).to_pylist()
        unfinished = (row for row in mutations if not row["is_done"])
        found += (Defect("mutation", server, (row["database"], row["table"]), row["command"]) for row in unfinished)
    for view in sorted({TARGET, STORING_VIEW}.intersection(cluster.others)):
        found += await _differences(cluster, view)
    return sorted(found, key=str)


async def is_settled(cluster: Deployment, table: TableName, servers: Iterable[str]) -> bool:
    """Whether the writable replicas among these have copied the log and executed their queues."""
    for server in sorted(set(servers).intersection(cluster.world.running)):
        for row in (await cluster.server(server).scan("system", "replicas")).to_pylist():
            if (row["database"], row["table"]) != table or row["is_readonly"]:
                continue
            if row["queue_size"] or row["log_max_index"] >= max(row["log_pointer"], 1):
                return False
    return True


async def _differences(cluster: Deployment, table: TableName) -> list[Defect]:
    """A failed insert may or may not reach a view, but its replicas must agree."""
    keys = {}
    for server in cluster.world.running:
        with suppress(ClickHouseError):
            keys[server] = await cluster.sql(server, f"SELECT count(), sum(k) FROM {'.'.join(table)}")
    differing = (
        name for name in keys if any(keys.get(peer, keys[name]) != keys[name] for peer in cluster.shard(name))
    )
    return [Defect("differs", name, table) for name in differing]


async def cancels_valid_mutation(cluster: Deployment, server: str, statement: str) -> bool:
    """The workload's valid mutations are those that list their keys."""
    if not statement.startswith("KILL MUTATION"):
        return False
    condition = statement.partition(" WHERE ")[2]
    query = f"SELECT count() FROM system.mutations WHERE {condition} AND NOT is_done AND command LIKE '%k IN (%'"
    return await cluster.sql(server, query) != "(0)"


async def _ddl_defects(cluster: Deployment) -> AsyncIterator[Defect]:
    statements = "SET distributed_ddl_task_timeout = 10; CREATE OR REPLACE VIEW app.probe AS SELECT 1"
    server = cluster.timing.choose("server", cluster.world.running)
    if IN_DATABASE in cluster.with_rows and not await cluster.succeeds(server, statements):
        yield Defect("no-ddl", server)


async def _row_defects(cluster: Deployment, server: str, table: TableName) -> list[Defect]:
    try:
        stored = Counter((await cluster.server(server).scan(*table))["k"].to_pylist())
    except ClickHouseError as error:
        return [Defect("unreadable", server, table, str(error))]
    rows = cluster.rows_of(table, server)
    wrong = {
        "missing": rows.needed() - stored,
        "duplicated": rows.surplus_in(stored),
        "revived": Counter((rows.deleted - rows.undeleted | rows.detached) & stored.keys()),
    }
    return [Defect(what, server, table, str(sorted(keys.elements()))) for what, keys in wrong.items() if keys]
