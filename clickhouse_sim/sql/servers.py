"""What the dispatcher needs from servers. It calls its own directly, and the others over Flight."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, field
from typing import Any, Protocol

import pyarrow as pa

from coordinator.primitives.addresses import split_address
from replica.api.commands import (
    BlockOutcome,
    Command,
    InsertOptions,
    ListTables,
)
from replica.api.rows import Scan


class BlockSink(Protocol):
    """An INSERT in progress. Its blocks are numbered from 0."""

    def send(self, block: pa.Table) -> BlockOutcome: ...


class Replica(Protocol):
    """Blocking calls to one server, as `EndpointClient` documents them."""

    def execute(self, command: Command) -> list[dict[str, Any]]: ...

    def scan(self, request: Scan) -> pa.Table: ...

    def insert(
        self, database: str, table: str, schema: pa.Schema, options: InsertOptions | None = None
    ) -> AbstractContextManager[BlockSink]: ...


@dataclass(frozen=True, slots=True)
class Member:
    """A server of the cluster. `address` is the `host:port` of its Flight endpoint, empty if it is not running.

    `native` looks up the `host:port` of its native protocol, which is empty if it is not known.
    """

    name: str
    address: str = ""
    shard: str = "01"
    native: Callable[[], str] = field(default=str, compare=False, repr=False)

    @property
    def port(self) -> int:
        return split_address(self.address).port if self.address else 0


class Servers(Protocol):
    """The cluster as one client sees it."""

    def local(self) -> Member:
        """Return the server that the client is connected to."""
        ...

    def members(self) -> Sequence[Member]:
        """Return all servers in order, including the local one and those that are not running."""
        ...

    def connect(self, member: Member) -> AbstractContextManager[Replica]: ...


@dataclass(frozen=True, slots=True)
class OneServer:
    """The cluster as seen through a single connection."""

    replica: Replica

    def local(self) -> Member:
        return Member("localhost", "localhost:0")

    def members(self) -> Sequence[Member]:
        return [self.local()]

    def connect(self, member: Member) -> AbstractContextManager[Replica]:
        return nullcontext(self.replica)


def has_table(client: Replica, database: str, table: str) -> bool:
    return any((row["database"], row["name"]) == (database, table) for row in client.execute(ListTables()))
