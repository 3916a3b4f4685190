"""A table can be used as soon as the statement that starts it returns, or its server reports that it is ready."""

import asyncio

import pytest

from clickhouse_sim.simulation.model.client_history import block_of
from clickhouse_sim.simulation.model.standard_table import DEFINITION
from replica.api.commands import (
    Action,
    DropPartition,
    InsertOptions,
    InsertStatus,
    RestartReplica,
    SwitchAction,
    SyncReplica,
)
from replica.api.rows import InsertBlock
from tests.support.cluster import SESSION_SECONDS


@pytest.mark.parametrize("restart", [False, True])
@pytest.mark.parametrize(
    "command",
    [SyncReplica("default", "t"), DropPartition("default", "t"), SwitchAction(Action.PULLING_REPLICATION_LOG, True)],
)
async def test_the_next_statement_succeeds(cluster, command, restart):
    await cluster.start("r1", "r2")
    for number, name in enumerate(["r1", "r2"]):
        server = cluster.server(name)
        await server.execute(DEFINITION)
        if restart:
            await server.execute(RestartReplica("default", "t"))
        await server.execute(command)
        assert (
            await server.insert(InsertBlock("default", "t", InsertOptions(), 0, block_of(number)))
        ).status is InsertStatus.STORED


async def restarted(cluster):
    cluster.world.start("r1")
    await cluster.server("r1").wait_for_stored_tables()
    return cluster.state("r1")


async def test_a_stored_table_is_writable_when_its_server_is_ready(cluster):
    await cluster.start("r1")
    await cluster.create("r1")
    await cluster.kill("r1")
    await asyncio.sleep(2 * SESSION_SECONDS)
    assert (await restarted(cluster)).readonly_reason == ""


async def test_a_server_is_ready_before_its_previous_session_expires(cluster):
    await cluster.start("r1")
    await cluster.create("r1")
    await cluster.kill("r1")
    assert "already active" in (await restarted(cluster)).readonly_reason
