"""Scripted faults in a Replicated database, under the simulator's invariants. r1 is one shard, r2 and r3 another."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

import pytest

from clickhouse_sim.simulation.harness.database import DATABASE, ZNODES, DatabaseCluster, command_of, replicated
from clickhouse_sim.simulation.properties.database_log import REPLAYED, UNREGISTERED, DatabaseLog
from clickhouse_sim.simulation.properties.no_unhandled_exception import run_checked
from clickhouse_sim.simulation.world.tape import Tape
from coordinator.api import Set
from replica.api.commands import CreateReplicatedDatabase, DropDatabase, DropDatabaseReplica
from replica.api.errors import ClickHouseError, DatabaseNotEmpty
from replica.cluster.database.znodes import DatabaseZnodes
from replica.protocol.topology import Shard, Topology

TABLE = "CREATE TABLE a (k UInt64) ENGINE = ReplicatedMergeTree ORDER BY k"
VIEW = "CREATE MATERIALIZED VIEW v (k UInt64) ENGINE = ReplicatedMergeTree ORDER BY k AS SELECT k FROM a"
ADD = "ALTER TABLE a ADD COLUMN x UInt8"
DETACH = "DETACH TABLE a PERMANENTLY"
JOIN = CreateReplicatedDatabase(DATABASE, zookeeper_path=ZNODES.root)


class Script(DatabaseCluster):
    def __init__(self, tape: Tape) -> None:
        self.log = DatabaseLog()
        super().__init__(tape, Topology((Shard(("r1",)), Shard(("r2", "r3")))), follow=self.log.follow)
        self.log.cluster = self

    async def ddl(self, *queries: str, on: str = "r1") -> None:
        for query in queries:
            await self.client("c").execute(on, replicated(query))
            await asyncio.sleep(2)

    @asynccontextmanager
    async def down(self, name: str, *, recovers: bool = True) -> AsyncIterator[None]:
        self.world.crash(name, lose_unsynced=False)
        yield
        if recovers:
            session = await self.observer()
            await session.multi([Set(DatabaseZnodes(ZNODES.root, f"{self.config(name).shard}|{name}").digest, b"42")])
            await session.close()
        self.start(name)
        await asyncio.sleep(60)


def scripted(steps: Callable[[Script], Awaitable[None]]) -> Callable[[], None]:
    async def run(tape: Tape) -> None:
        script = Script(tape)
        await script.execute_everywhere(JOIN)
        await steps(script)
        await script.converge()
        await script.log.check_at_rest()

    return lambda: run_checked(run(tape := Tape(1)), tape)


@scripted
async def test_recovery_executes_the_alters_that_its_shard_has_missed(script: Script) -> None:
    await script.ddl(TABLE)
    async with script.down("r1"):
        await script.ddl(ADD, "ALTER TABLE a COMMENT COLUMN x 'new'", "RENAME TABLE a TO b", on="r2")
    assert script.log.seen[REPLAYED] == 1


@scripted
async def test_a_lagging_replica_does_not_alter_a_table_that_recovery_has_created(script: Script) -> None:
    async with script.down("r3", recovers=False):
        async with script.down("r2"):
            await script.ddl(TABLE, ADD, "ALTER TABLE a DROP COLUMN x", ADD)
        assert script.log.seen[REPLAYED] == 3


@scripted
async def test_a_pending_alter_does_not_undo_a_recovered_comment(script: Script) -> None:
    await script.ddl(TABLE)
    async with script.down("r3"):
        await script.ddl(ADD, "ALTER TABLE a COMMENT COLUMN x 'new'")
        script.world.machine_faults["r3"].slowdown = 20


@scripted
async def test_attach_publishes_the_alters_that_the_table_has_yet_to_execute(script: Script) -> None:
    await script.ddl(TABLE)
    await script.client("c").execute("r3", command_of("SYSTEM STOP REPLICATION QUEUES d.a"))
    await script.ddl(ADD, DETACH, on="r2")
    await script.ddl("ATTACH TABLE a", on="r3")


@scripted
async def test_recovery_keeps_a_detached_table_unless_it_has_missed_an_attach(script: Script) -> None:
    await script.ddl(TABLE, TABLE.replace(" a ", " b "), DETACH, "DETACH TABLE b PERMANENTLY")
    async with script.down("r3"):
        await script.ddl("ATTACH TABLE a", "DROP TABLE a SYNC")
    assert script.server("r3").replicated_databases[DATABASE].local.detached() == {"b"}


@scripted
async def test_the_inner_table_of_a_view_that_is_detached_elsewhere_stays(script: Script) -> None:
    await script.ddl(TABLE, VIEW)
    async with script.down("r3"):
        await script.ddl("DETACH TABLE v PERMANENTLY")
    await script.ddl(TABLE.replace(" a ", " b "))


@scripted
async def test_the_column_comments_of_a_view_are_stored(script: Script) -> None:
    async with script.down("r3"):
        await script.ddl(TABLE, VIEW, "ALTER TABLE v COMMENT COLUMN k 'new'")


@scripted
async def test_a_rolled_back_create_unregisters_its_table(script: Script) -> None:
    for query in (TABLE, VIEW):
        script.world.network.lose_next_request("r1", "Delete,SetData,Create")
        with pytest.raises(ClickHouseError):
            await script.ddl(query)
        await script.converge()
        await script.ddl(query)
    assert script.log.seen[UNREGISTERED] == 2


@scripted
async def test_a_create_with_a_lost_reply_stays_registered(script: Script) -> None:
    script.world.network.lose_next_reply("r2", "Delete,SetData,Create")
    async with script.down("r3"):
        with pytest.raises(ClickHouseError, match="Unknown status"):
            await script.ddl(TABLE, on="r2")


@scripted
async def test_a_dropped_replica_with_a_detached_table_can_drop_its_database(script: Script) -> None:
    await script.ddl(TABLE, DETACH)
    with pytest.raises(DatabaseNotEmpty):
        await script.client("c").execute("r3", DropDatabase(DATABASE))
    async with script.down("r3", recovers=False):
        await asyncio.sleep(60)
        await script.client("c").execute("r1", DropDatabaseReplica("02|r3"))
    await script.client("c").execute("r3", DropDatabase(DATABASE))
    await script.client("c").execute("r3", JOIN)
    await script.ddl("ATTACH TABLE a")


@scripted
async def test_a_server_stops_during_drop_database(script: Script) -> None:
    script.world.network.lose_next_request("r3", "Delete")
    dropping = asyncio.create_task(script.client("c").try_execute("r3", DropDatabase(DATABASE)))
    await asyncio.sleep(1)
    async with script.down("r3", recovers=False):
        assert not await dropping
