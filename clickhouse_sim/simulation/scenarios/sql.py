"""Run a scenario's SQL through the dispatcher.

The dispatcher blocks, and a thread would make the run nondeterministic. It therefore runs in a greenlet, which hands
each call back to the simulated event loop.
"""

from __future__ import annotations

import asyncio
import io
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import AbstractContextManager, closing, nullcontext
from dataclasses import dataclass, field, replace
from itertools import count
from typing import Any, Protocol, TypeVar

import pyarrow as pa
from greenlet import getcurrent, greenlet

from clickhouse_sim.simulation.harness.client import SimulatedClient
from clickhouse_sim.simulation.harness.cluster import SimulatedCluster
from clickhouse_sim.simulation.world.world import World
from clickhouse_sim.sql.context import CLICKHOUSE
from clickhouse_sim.sql.ddl.functions import stored_functions
from clickhouse_sim.sql.ddl_statements import DispatchedStatements
from clickhouse_sim.sql.dispatch import Dispatcher
from clickhouse_sim.sql.query.result import QueryResult
from clickhouse_sim.sql.results import ExecutedOnCluster, PendingInsert
from clickhouse_sim.sql.servers import BlockSink, Member, Replica, Servers
from clickhouse_sim.sql.session import Session
from clickhouse_sim.sql.statements import parse_script
from replica.api.commands import BlockOutcome, Command, CreateReplicatedDatabase, EnqueueDdl, InsertOptions, Question
from replica.api.errors import ClickHouseError, NetworkError
from replica.server.service.server import Server

T = TypeVar("T")


class Witness(Protocol):
    def executing(self, command: Command) -> None: ...

    def inserting(self, table: tuple[str, str], block: pa.Table, options: InsertOptions, number: int) -> None: ...

    def inserted(self, table: tuple[str, str], block: pa.Table, outcome: BlockOutcome) -> None: ...

    def new_uuid(self) -> str: ...


@dataclass(frozen=True, slots=True)
class Link:
    """A client's connection to one replica. It implements both `Servers` and `Replica`.

    Inserts and commands cross the simulated network. Reads do not, and fail only if the replica is down. With
    `is_worker` it serves the replica's own DDL worker, and nothing crosses the network.
    """

    cluster: SimulatedCluster
    client: SimulatedClient
    replica: str
    witness: Witness
    is_worker: bool = field(default=False, kw_only=True)

    async def run(self, sql: str, session: Session, *, pinned: bool = True) -> BlockOutcome | str | None:
        """Return the last result: a block's outcome, or rows in Values format. Stops at a block that fails."""
        return await in_greenlet(lambda: self._run(sql, session, pinned))

    def _run(self, sql: str, session: Session, pinned: bool) -> BlockOutcome | str | None:
        last: BlockOutcome | str | None = None
        dispatcher = Dispatcher(self, session, io.BytesIO(), pinned=pinned, new_uuid=self.witness.new_uuid)
        for parsed in parse_script(sql, replace(session.context, functions=lambda: stored_functions(self))):
            with closing(dispatcher.execute(parsed)) as results:
                for result in results:
                    last = None
                    if isinstance(result, QueryResult):
                        last = "".join(output.text for output in result.formatted("Values"))
                    elif isinstance(result, ExecutedOnCluster):
                        result.check()
                    elif isinstance(result, PendingInsert):
                        with result.opened() as blocks:
                            for sink, block in blocks:
                                if (last := sink.send(block)).failure():
                                    return last
        return last

    def local(self) -> Member:
        return Member(self.replica, f"{self.replica}:9000", self.cluster.config(self.replica).shard)

    def members(self) -> Sequence[Member]:
        running = (*self.cluster.world.running, self.replica)
        return [
            Member(name, f"{name}:9000" if name in running else "", self.cluster.config(name).shard)
            for name in self.cluster.replicas
        ]

    def connect(self, member: Member) -> AbstractContextManager[Replica]:
        return nullcontext(replace(self, replica=member.name))

    def execute(self, command: Command) -> list[dict[str, Any]]:
        if isinstance(command, EnqueueDdl | CreateReplicatedDatabase):
            worker = replace(self, is_worker=True)
            wait(
                start_ddl_workers(
                    self.cluster.world, lambda name: replace(worker, replica=name), self.witness.new_uuid
                )
            )
        if not isinstance(command, Question):
            self.witness.executing(command)
        if self.is_worker or isinstance(command, Question):
            return self._read(lambda server: server.execute(command))
        return wait(self.client.execute(self.replica, command))

    def scan(
        self,
        database: str,
        table: str,
        columns: list[str] | None = None,
        paths: Sequence[str] = (),
        *,
        sequential_consistency: bool = False,
        enough_rows: int | None = None,
    ) -> pa.Table:
        return self._read(
            lambda server: server.scan(
                database,
                table,
                columns,
                paths,
                sequential_consistency=sequential_consistency,
                enough_rows=enough_rows,
            )
        )

    def insert(
        self, database: str, table: str, schema: pa.Schema, options: InsertOptions | None = None
    ) -> AbstractContextManager[BlockSink]:
        return nullcontext(_Sink(self, (database, table), options or InsertOptions()))

    async def send(
        self, table: tuple[str, str], options: InsertOptions, block: pa.Table, number: int = 0
    ) -> BlockOutcome:
        self.witness.inserting(table, block, options, number)
        if self.is_worker:
            outcome = await self.cluster.server(self.replica).insert(*table, options, number, block)
        else:
            outcome = await self.client.insert(self.replica, table[1], options, block, number, database=table[0])
        self.witness.inserted(table, block, outcome)
        return outcome

    def _read(self, read: Callable[[Server], Awaitable[T]]) -> T:
        if self.replica not in self.cluster.world.running:
            raise NetworkError(f"{self.replica} is down")
        server = self.cluster.server(self.replica)
        wait(server.started.wait())
        return wait(read(server))


@dataclass(frozen=True, slots=True)
class _Sink:
    link: Link
    table: tuple[str, str]
    options: InsertOptions
    numbers: Iterator[int] = field(default_factory=count)

    def send(self, block: pa.Table) -> BlockOutcome:
        return wait(self.link.send(self.table, self.options, block, next(self.numbers)))


async def start_ddl_workers(
    world: World[Server], servers: Callable[[str], Servers], new_uuid: Callable[[], object]
) -> None:
    """Give every server a DDL worker from now on. Until the first ON CLUSTER there is none to change a run."""

    def start(name: str) -> None:
        world.life(name).server.ddl_queue.start(
            DispatchedStatements(servers(name), CLICKHOUSE, in_greenlet, new_uuid)
        )

    if world.on_start is None:
        world.on_start = start
        for name in world.running:
            start(name)
        await asyncio.sleep(1)  # for them to connect


async def in_greenlet(function: Callable[[], T]) -> T:
    """Run a blocking function without a thread. It reaches the event loop through `wait`."""
    worker = greenlet(function)
    try:
        value = worker.switch()
        while not worker.dead:
            try:
                result = await value
            except ClickHouseError as error:
                value = worker.throw(error)
            else:
                value = worker.switch(result)
    finally:
        worker.throw()
    last: T = value
    return last


def wait(work: Awaitable[T]) -> T:
    """Await `work` from a function that runs in `in_greenlet`."""
    parent = getcurrent().parent
    assert parent is not None
    result: T = parent.switch(work)
    return result
