"""The port through which the DDL worker runs SQL text. The parser is in a higher layer."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from typing import Protocol, runtime_checkable

import pyarrow as pa

from replica.api.commands import Command, InsertOptions
from replica.cluster.ddl_queue.entry import DdlEntry


@dataclass(frozen=True, slots=True)
class Prepared:
    """A parsed task. `run` executes it on this server, and raises ClickHouseError.

    `replicated_table` is the database and table whose log passes the statement on, so that one replica of each shard
    runs it (DDLWorker.cpp, `taskShouldBeExecutedOnLeader`). `altered_table` is one that each host changes itself.
    With `prefers_initiator`, the other replicas leave the statement to its initiator for a moment.
    """

    cluster: str
    run: Callable[[], Awaitable[None]]
    replicated_table: tuple[str, str] | None = None
    altered_table: tuple[str, str] | None = None
    prefers_initiator: bool = True


class Statements(Protocol):
    async def prepare(self, task: str, entry: DdlEntry) -> Prepared:
        """Parse the entry of the task `query-N`, changing no table. Raises ClickHouseError."""
        ...

    def shown(self, entry: DdlEntry) -> tuple[str, DdlEntry]:
        """Return the name of the entry's cluster, and the entry without credentials."""
        ...


@dataclass(frozen=True, slots=True)
class Compiled:
    """A statement in the log of a Replicated database. `rows` are inserted with `options` into a new table."""

    commands: Sequence[Command]
    rows: Sequence[pa.Table] = ()
    options: InsertOptions = field(default_factory=InsertOptions)


@runtime_checkable
class DatabaseStatements(Protocol):
    async def compile(self, database: str, task: str, entry: DdlEntry) -> Compiled:
        """Parse the entry at the path `task`, which is empty during recovery. Raises ClickHouseError."""
        ...
