"""What is really wrong with a cluster, from its rows, its disks and new inserts. It uses nothing of the inspector."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Iterable
from contextlib import suppress
from typing import NamedTuple

from replica.api.errors import ClickHouseError
from replica.api.rows import Scan
from tests.remedies.answers import answer, only_detached
from tests.remedies.deployment import IN_DATABASE, Deployment, TableName
from tests.remedies.orders import MISTAKE

_REPLICATION_SECONDS = 20


class Defect(NamedTuple):
    """`what` is down, refused, no-table, unreadable, missing, duplicated, revived, differs, mutation or no-ddl."""

    what: str
    server: str
    table: TableName | None = None
    detail: str = ""


async def defects(cluster: Deployment, *, probes: bool = True) -> list[Defect]:
    """With `probes`, first try an insert and a DDL statement on each server."""
    found = [Defect("down", name) for name in cluster.replicas if name not in cluster.world.running]
    if probes:
        found += (Defect("refused", *place, error) for place, error in (await cluster.insert_everywhere()).items())
        found += [defect async for defect in _ddl_defects(cluster)]
        await asyncio.sleep(_REPLICATION_SECONDS)
    for server in cluster.world.running:
        tables = (await cluster.server(server).scan(Scan("system", "tables"))).to_pylist()
        present = {(row["database"], row["name"]) for row in tables}
        found += (Defect("no-table", server, table) for table in {*cluster.judged, *cluster.others} - present)
        for table in sorted(present.intersection(cluster.judged)):
            found += await _row_defects(cluster, server, table)
        mutations = (await cluster.server(server).scan(Scan("system", "mutations"))).to_pylist()
        unfinished = (row for row in mutations if not row["is_done"])
        found += (Defect("mutation", server, (row["database"], row["table"]), row["command"]) for row in unfinished)
    for view in sorted(cluster.targets):
        found += await _differences(cluster, view)
    for table in cluster.histories:
        found += [defect async for defect in _answer_defects(cluster, table)]
    return sorted(found, key=str)


async def is_settled(cluster: Deployment, table: TableName, servers: Iterable[str]) -> bool:
    """Whether the writable replicas among these have copied the log and executed their queues."""
    for server in sorted(set(servers).intersection(cluster.world.running)):
        for row in (await cluster.server(server).scan(Scan("system", "replicas"))).to_pylist():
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


async def _answer_defects(cluster: Deployment, table: TableName) -> AsyncIterator[Defect]:
    if inserts := only_detached(cluster, table):
        yield Defect("missing", "", table, f"the inserts {sorted(inserts)} are only in detached/")
    answers = {server: answer(cluster, server, table) for server in cluster.world.running}
    for server, found in answers.items():
        if any(answers.get(peer, found) != found for peer in cluster.shard(server)):
            yield Defect("differs", server, table, str(found))
        for row in (await cluster.server(server).scan(Scan("system", "replicas"))).to_pylist():
            if (row["database"], row["table"]) == table and row["is_readonly"]:
                yield Defect("refused", server, table, "read-only")


async def cancels_valid_mutation(cluster: Deployment, server: str, statement: str) -> bool:
    """The workload's valid mutations are those that list their keys."""
    return await _cancels(cluster, server, statement, "k IN (")


async def cancels_held_delete(cluster: Deployment, server: str, statement: str) -> bool:
    """That DELETE can succeed, so only the operator may cancel it."""
    return bool(cluster.histories) and await _cancels(cluster, server, statement, MISTAKE)


async def _cancels(cluster: Deployment, server: str, statement: str, text: str) -> bool:
    if not statement.startswith("KILL MUTATION"):
        return False
    condition = statement.partition(" WHERE ")[2]
    query = f"SELECT count() FROM system.mutations WHERE {condition} AND NOT is_done AND command LIKE '%{text}%'"
    return await cluster.sql(server, query) != "(0)"


async def _ddl_defects(cluster: Deployment) -> AsyncIterator[Defect]:
    statements = "SET distributed_ddl_task_timeout = 10; CREATE OR REPLACE VIEW app.probe AS SELECT 1"
    server = cluster.timing.choose("server", cluster.world.running)
    if IN_DATABASE in cluster.with_rows and not await cluster.succeeds(server, statements):
        yield Defect("no-ddl", server)


async def _row_defects(cluster: Deployment, server: str, table: TableName) -> list[Defect]:
    try:
        stored = Counter((await cluster.server(server).scan(Scan(*table)))["k"].to_pylist())
    except ClickHouseError as error:
        return [Defect("unreadable", server, table, str(error))]
    rows = cluster.rows_of(table, server)
    wrong = {
        "missing": rows.needed() - stored,
        "duplicated": rows.surplus_in(stored),
        "revived": Counter((rows.deleted - rows.undeleted | rows.detached) & stored.keys()),
    }
    return [Defect(what, server, table, str(sorted(keys.elements()))) for what, keys in wrong.items() if keys]
