"""The Replicated database `farm` on a simulated cluster, as network clients see it."""

from __future__ import annotations

import asyncio
import io
import uuid
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from functools import partial
from unittest.mock import patch

import pytest

from clickhouse_sim.simulation.scenarios.sql import in_greenlet, start_ddl_workers
from clickhouse_sim.simulation.world.world import COORDINATOR
from clickhouse_sim.sql.execute.request import Request, run_request
from clickhouse_sim.sql.session.session import Session
from replica.api.errors import ClickHouseError
from replica.protocol.topology import Topology
from replica.server.service.database_tables import DatabaseTables
from tests.support.cluster import SESSION_SECONDS, Cluster, _Servers, let_run

ROOT = "/estates/farm"
NO_WAIT = {"distributed_ddl_task_timeout": 0}


def hives(engine: str = "ReplicatedMergeTree", name: str = "hives") -> str:
    return f"CREATE TABLE {name} (hive UInt16, kilos UInt32) ENGINE = {engine} ORDER BY hive"


def differs(reason: str) -> pytest.MarkDecorator:
    """Mark a test that expects ClickHouse's behaviour where the model has another."""
    return pytest.mark.xfail(strict=True, reason=reason)


class Farm:
    """`members` are the servers that have the database. It is the current database of their clients."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.members: list[str] = []

    @classmethod
    async def start(
        cls,
        cluster: Cluster,
        replicas: int = 2,
        *,
        shards: int | Topology = 1,
        joined: int | None = None,
        settings: str = "",
    ) -> Farm:
        """Start the servers, and create the database on the first `joined` of them, by default on all."""
        await cluster.start_shards(shards, replicas)
        await start_ddl_workers(cluster.world, partial(_Servers, cluster), uuid.uuid4)
        farm = cls(cluster)
        for name in list(cluster.replicas)[:joined]:
            await farm.join(name, settings)
        return farm

    async def join(self, name: str, settings: str = "") -> None:
        engine = f"Replicated('{ROOT}', '{{shard}}', '{{replica}}')"
        await self(f"CREATE DATABASE farm ENGINE = {engine} {settings and 'SETTINGS'} {settings}", name)
        self.members = sorted([*self.members, name])

    async def leave(self, name: str) -> None:
        self.members.remove(name)
        await self("DROP DATABASE farm SYNC", name)

    async def __call__(self, script: str, on: str = "r1", database: str = "", **settings: object) -> list[str]:
        """Run the statements between semicolons. Return the last one's rows, with spaces between the cells."""
        texts = {"async_insert": "0", **{name: str(value) for name, value in settings.items()}}
        database = database or ("farm" if on in self.members else "default")

        def run(sql: str) -> bytes:
            request = Request(io.BytesIO(sql.encode()), texts, database=database)
            return b"".join(run_request(request, Session(), _Servers(self.cluster, on)).chunks)

        for sql in script.split(";"):
            try:
                output = await in_greenlet(partial(run, sql))
            except ClickHouseError as error:
                error.add_note(f"On {on}: {sql.strip()}")
                raise
        return output.decode().replace("\t", " ").splitlines()

    async def error(self, script: str, on: str = "r1", **settings: object) -> str:
        """Return the name of the error code."""
        with pytest.raises(ClickHouseError) as caught:
            await self(script, on, **settings)
        return caught.value.name

    async def each(self, script: str) -> list[list[str]]:
        await let_run(0.5)  # a follower reports an entry as finished just before it changes its catalog
        return [await self(script, name) for name in self.members]

    async def agreed(self, script: str) -> list[str]:
        """Return the rows, which must be the same on all members."""
        first, *others = await self.each(script)
        for other in others:
            assert other == first, f"{other} != {first}"
        return first

    async def sync(self) -> None:
        """Wait for the logs of the database and its tables. The members must then have equal tables."""
        await self.each("SYSTEM SYNC DATABASE REPLICA farm")
        await self.cluster.settled(*self.members)
        await self.agreed(
            "SELECT name, uuid, create_table_query FROM system.tables WHERE database = 'farm' ORDER BY 1"
        )

    async def columns(self) -> list[str]:
        return [row.split()[0] for row in await self.agreed("DESCRIBE hives")]

    async def uuid(self, table: str) -> str:
        return (await self(f"SELECT uuid FROM system.tables WHERE database = 'farm' AND name = '{table}'"))[0]

    async def znode(self, path: str) -> str:
        return (await (await self.cluster.observer()).get(f"{ROOT}/{path}".rstrip("/")))[0].decode()

    async def children(self, path: str) -> list[str]:
        return sorted(await (await self.cluster.observer()).children(f"{ROOT}/{path}".rstrip("/")))

    async def restart(self, name: str) -> None:
        await self.cluster.stop(name)
        await self.cluster.start(name)

    @asynccontextmanager
    async def partitioned(self, name: str) -> AsyncIterator[None]:
        """Partition a server from the coordinator. The body runs after its session has expired."""
        self.cluster.world.network.cut(name, COORDINATOR)
        await let_run(SESSION_SECONDS + 10)
        yield
        self.cluster.world.network.heal(name, COORDINATOR)
        await let_run(SESSION_SECONDS)

    @contextmanager
    def stalled(self, name: str, step: str = "execute", error: Exception | None = None) -> Iterator[None]:
        """Hold a server's worker before a method of `LocalDatabase`, or make that method raise `error`."""
        original, released, server = getattr(DatabaseTables, step), asyncio.Event(), self.cluster.server(name)

        async def held(tables: DatabaseTables, *arguments: object) -> object:
            if tables is server.replicated_databases["farm"].local:
                if error:
                    raise error
                await released.wait()
            return await original(tables, *arguments)

        with patch.object(DatabaseTables, step, held):
            yield
        released.set()
