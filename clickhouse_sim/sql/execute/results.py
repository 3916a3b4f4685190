"""What the dispatcher returns. The CLI and the endpoints each present these in their own way."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import chain, repeat
from typing import Any

import pyarrow as pa

from clickhouse_sim.sql.query.results.result import QueryResult
from clickhouse_sim.sql.servers import BlockSink, Replica
from replica.api.commands import Command, InsertOptions
from replica.api.errors import ClickHouseError


@dataclass(frozen=True, slots=True)
class Executed:
    """A command that ran on the local server, and the rows that it reported."""

    command: Command
    rows: Sequence[dict[str, Any]]


@dataclass(frozen=True, slots=True)
class ExecutedOnCluster:
    """A command of `chsim sql` for several servers. It may have failed on some.

    The `absent` servers have not executed it. If it `is_queued`, they will.
    """

    command: Command
    outcomes: Sequence[DdlOutcome]
    absent: Sequence[str]
    is_queued: bool = False

    def check(self) -> None:
        """Raise the first error."""
        for each in self.outcomes:
            if each.error is not None:
                raise type(each.error)(f"There was an error on [{each.replica}]: {each.error.message}")


@dataclass(frozen=True, slots=True)
class HostStatuses:
    """What a network client gets for ON CLUSTER. Some settings leave it without `rows`."""

    rows: QueryResult | None


@dataclass(frozen=True, slots=True)
class PendingInsert:
    """An INSERT that the caller must run before it takes the next result."""

    replica: Replica
    database: str
    table: str
    options: InsertOptions
    blocks: Iterator[pa.Table]

    def run(self, send: Callable[[BlockSink, pa.Table], None]) -> None:
        """Call `send` for each block. It passes the block to the sink, and raises if the outcome is a failure."""
        with self.opened() as blocks:
            for sink, block in blocks:
                send(sink, block)

    @contextmanager
    def opened(self) -> Iterator[Iterable[tuple[BlockSink, pa.Table]]]:
        """Yield each block with the sink to send it to. Without a block, the server is not contacted."""
        first = next(self.blocks, None)
        if first is None:
            yield ()
            return
        with self.replica.insert(self.database, self.table, first.schema, self.options) as sink:
            yield zip(repeat(sink), chain([first], self.blocks))


Result = QueryResult | PendingInsert | Executed | ExecutedOnCluster | HostStatuses


RowCheck = Callable[[Sequence[Mapping[str, Any]]], None]
"""Raises ClickHouseError if the rows of a command mean that it failed."""


@dataclass(frozen=True, slots=True)
class DdlOutcome:
    """The result of a statement on one replica. `error` is None if it succeeded."""

    replica: str
    error: ClickHouseError | None


def run_on_each(
    statement: Command, clients: Mapping[str, Replica], check: RowCheck = lambda rows: None
) -> list[DdlOutcome]:
    """Run a command on each replica in turn, continuing after errors."""
    return [DdlOutcome(name, _error_of(client, statement, check)) for name, client in clients.items()]


def _error_of(client: Replica, statement: Command, check: RowCheck) -> ClickHouseError | None:
    try:
        check(client.execute(statement))
    except ClickHouseError as error:
        return error
    return None
