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
from typing import Any, NamedTuple, Protocol, TypeVar

import pyarrow as pa
from greenlet import getcurrent, greenlet

from clickhouse_sim.simulation.harness.client import SimulatedClient
from clickhouse_sim.simulation.harness.cluster import CLIENT_DEADLINE_SECONDS, SimulatedCluster
from clickhouse_sim.simulation.scenarios.results import QueryRows, read_rows
from clickhouse_sim.simulation.scenarios.virtual_time import at_time
from clickhouse_sim.simulation.world.clock import EPOCH
from clickhouse_sim.simulation.world.world import World
from clickhouse_sim.sql.execute.ddl_statements import DispatchedStatements
from clickhouse_sim.sql.execute.dispatch import Dispatcher
from clickhouse_sim.sql.execute.results import ExecutedOnCluster, PendingInsert
from clickhouse_sim.sql.query.results.result import QueryResult
from clickhouse_sim.sql.servers import BlockSink, Member, Replica, Servers
from clickhouse_sim.sql.session.context import CLICKHOUSE
from clickhouse_sim.sql.session.session import Session
from clickhouse_sim.sql.statements.create.functions import stored_functions
from clickhouse_sim.sql.statements.parse import parse_script
from clickhouse_sim.sql.text.script import split_script
from replica.api.commands import BlockOutcome, Command, CreateReplicatedDatabase, EnqueueDdl, InsertOptions, Question
from replica.api.errors import ClickHouseError, NetworkError
from replica.api.rows import InsertBlock, Scan
from replica.server.service.server import Server

T = TypeVar("T")

Result = BlockOutcome | QueryRows | None

_RESUME_POLL_SECONDS = 0.1


class SentBlock(NamedTuple):
    """The `number`-th block of an INSERT to `replica`. `statement` is its SQL as written, if it has any."""

    client: str
    replica: str
    table: tuple[str, str]
    block: pa.Table
    options: InsertOptions
    number: int
    statement: str


class Witness(Protocol):
    def executing(self, command: Command) -> None: ...

    def inserting(self, sent: SentBlock) -> None: ...

    def inserted(self, sent: SentBlock, outcome: BlockOutcome) -> None: ...

    def new_uuid(self) -> str: ...


@dataclass(frozen=True, slots=True)
class Link:
    """A client's connection to one replica. It implements both `Servers` and `Replica`.

    Inserts and commands cross the simulated network. Reads do not, and need only a replica that runs. With
    `is_worker` it serves the replica's own DDL worker, and nothing crosses the network.
    """

    cluster: SimulatedCluster
    client: SimulatedClient
    replica: str
    witness: Witness
    is_worker: bool = field(default=False, kw_only=True)
    statement: str = field(default="", kw_only=True)

    async def run(self, sql: str, session: Session, *, pinned: bool = True) -> Result:
        """Return the last result: a block's outcome, or a query's rows. Stops at a block that fails."""
        await self._connect()
        return await in_greenlet(lambda: self._run(sql, session, pinned))

    async def _connect(self) -> None:
        """Even a statement that reads no table needs its server."""
        try:
            async with asyncio.timeout(CLIENT_DEADLINE_SECONDS):
                while self.replica in self.cluster.world.running and self.cluster.world.is_paused(self.replica):
                    await asyncio.sleep(_RESUME_POLL_SECONDS)
        except TimeoutError:
            raise NetworkError(f"no answer from {self.replica} within {CLIENT_DEADLINE_SECONDS} s") from None
        self._server()

    def _run(self, sql: str, session: Session, pinned: bool) -> Result:
        last: Result = None
        context = replace(session.context, functions=lambda: stored_functions(self))
        script = parse_script(at_time(sql, EPOCH + self.cluster.world.now()), context)
        for text, parsed in zip(split_script(sql), script, strict=True):
            link = replace(self, statement=text.with_data)
            dispatcher = Dispatcher(link, session, io.BytesIO(), pinned=pinned, new_uuid=self.witness.new_uuid)
            with closing(dispatcher.execute(parsed)) as results:
                for result in results:
                    last = None
                    if isinstance(result, QueryResult):
                        last = read_rows(result)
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

    def scan(self, request: Scan) -> pa.Table:
        return self._read(lambda server: server.scan(request))

    def insert(
        self, database: str, table: str, schema: pa.Schema, options: InsertOptions | None = None
    ) -> AbstractContextManager[BlockSink]:
        return nullcontext(_Sink(self, (database, table), options or InsertOptions()))

    async def send(
        self, table: tuple[str, str], options: InsertOptions, block: pa.Table, number: int = 0
    ) -> BlockOutcome:
        sent = SentBlock(self.client.name, self.replica, table, block, options, number, self.statement)
        self.witness.inserting(sent)
        if self.is_worker:
            outcome = await self.cluster.server(self.replica).insert(InsertBlock(*table, options, number, block))
        else:
            outcome = await self.client.insert(self.replica, table[1], options, block, number, database=table[0])
        self.witness.inserted(sent, outcome)
        return outcome

    def _server(self) -> Server:
        if self.replica not in self.cluster.world.running:
            raise NetworkError(f"{self.replica} is down, so the connection is refused")
        return self.cluster.server(self.replica)

    def _read(self, read: Callable[[Server], Awaitable[T]]) -> T:
        server = self._server()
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
