"""A table can be used as soon as the statement that starts it returns."""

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
from tests.support.small_world import simulated


@pytest.mark.parametrize("restart", [False, True])
@pytest.mark.parametrize(
    "command",
    [SyncReplica("default", "t"), DropPartition("default", "t"), SwitchAction(Action.PULLING_REPLICATION_LOG, True)],
)
@simulated
async def test_the_next_statement_succeeds(small, command, restart):
    await small.start("r1", "r2")
    for number, name in enumerate(["r1", "r2"]):
        server = small.server(name)
        await server.execute(DEFINITION)
        if restart:
            await server.execute(RestartReplica("default", "t"))
        await server.execute(command)
        assert (
            await server.insert("default", "t", InsertOptions(), 0, block_of(number))
        ).status is InsertStatus.STORED
