"""The cluster as the dispatcher sees it from inside a server. Calls block, so make them off the event loop."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Coroutine, Iterator, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Protocol, TypeVar

import pyarrow as pa

from clickhouse_sim.client.flight import EndpointClient
from clickhouse_sim.sql.servers import BlockSink, Member, Replica
from replica.api.commands import BlockOutcome, Command, InsertOptions
from replica.api.errors import NetworkError
from replica.api.rows import InsertBlock, Scan
from replica.protocol.topology import Topology
from replica.server.service.flight_endpoint import Server

T = TypeVar("T")

_CALL_SECONDS = 3600.0


class OnLoop(Protocol):
    """Runs a coroutine on the server's event loop for another thread, as `HostedFlightServer.answer` does."""

    def __call__(self, work: Coroutine[Any, Any, T], seconds: float) -> T: ...


@dataclass(frozen=True, slots=True)
class LocalReplica:
    """The server of this process. See `Replica`."""

    server: Server
    on_loop: OnLoop

    def execute(self, command: Command) -> list[dict[str, Any]]:
        return self.on_loop(self.server.execute(command), _CALL_SECONDS)

    def scan(self, request: Scan) -> pa.Table:
        return self.on_loop(self.server.scan(request), _CALL_SECONDS)

    def insert(
        self, database: str, table: str, schema: pa.Schema, options: InsertOptions | None = None
    ) -> AbstractContextManager[BlockSink]:
        return nullcontext(_LocalSink(self, database, table, options or InsertOptions()))


@dataclass(frozen=True, slots=True)
class _LocalSink:
    replica: LocalReplica
    database: str
    table: str
    options: InsertOptions
    numbers: Iterator[int] = field(default_factory=itertools.count)

    def send(self, block: pa.Table) -> BlockOutcome:
        inserting = self.replica.server.insert(
            InsertBlock(self.database, self.table, self.options, next(self.numbers), block)
        )
        return self.replica.on_loop(inserting, _CALL_SECONDS)


@dataclass(frozen=True, slots=True)
class EndpointServers:
    """See `Servers`. `peers` returns each server's name and Flight address, which is empty if it is unreachable.

    `native` returns the native address of a server, given its name and Flight address.
    """

    member: Member
    replica: Replica
    peers: Callable[[], dict[str, str]]
    topology: Topology | None = None
    native: Callable[[str, str], str] = lambda name, address: ""

    def local(self) -> Member:
        return self.member

    def members(self) -> Sequence[Member]:
        addresses = {**self.peers(), self.member.name: self.member.address}
        shard_of = self.topology.shard_of if self.topology else lambda name: self.member.shard
        return [
            Member(name, address, shard_of(name), partial(self.native, name, address))
            for name, address in addresses.items()
        ]

    def connect(self, member: Member) -> AbstractContextManager[Replica]:
        if member.name == self.member.name:
            return nullcontext(self.replica)
        if not member.address:
            raise NetworkError(f"{self.member.name} cannot reach {member.name}: see `chsim status`")
        return EndpointClient(member.address)
