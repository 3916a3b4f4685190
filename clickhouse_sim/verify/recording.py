"""A server that reports each insert, and the fault points that it passes, to an observer."""

from __future__ import annotations

from collections.abc import Sequence
from contextvars import ContextVar
from dataclasses import replace
from typing import Any, Protocol

import pyarrow as pa

from clickhouse_sim.verify.attempts import Attempt
from replica.api.commands import BlockOutcome, Command, InsertOptions, InsertStatus, Mutate
from replica.api.errors import ClickHouseError
from replica.api.fault_points import ConnectionDropped, Point
from replica.dedup.tokens import SourceToken
from replica.runtime.environment import Environment
from replica.runtime.fault_points import FaultPoints
from replica.service.server import Server, ServerConfig

NO_RESPONSE = "a closed connection"

_CURRENT: ContextVar[Sequence[Attempt]] = ContextVar("attempts", default=())


class Observer(Protocol):
    async def received(self, replica: str, table: str, options: InsertOptions, block: pa.Table) -> Attempt: ...

    async def reached(self, attempts: Sequence[Attempt], point: Point, table: str, zookeeper_path: str) -> None:
        """There are several attempts if they are flushed together."""
        ...

    async def sending(self, replica: str) -> None:
        """Called before the replica sends a part to another one."""
        ...

    def answered(self, attempt: Attempt) -> None: ...

    def scanned(self, replica: str, table: str) -> None: ...

    def mutated(self, table: str) -> None: ...


class _ObservedPoints(FaultPoints):
    def __init__(self, inner: FaultPoints, observer: Observer, replica: str) -> None:
        self._inner = inner
        self._replica = replica
        self._observer = observer

    async def reach(self, point: Point, table: str, zookeeper_path: str = "") -> None:
        await self._inner.reach(point, table, zookeeper_path)
        if point is Point.BEFORE_SENDING_PART:
            await self._observer.sending(self._replica)
        for attempt in (attempts := _CURRENT.get()):
            attempt.points.add((point, zookeeper_path))
        if attempts:
            await self._observer.reached(attempts, point, table, zookeeper_path)


class RecordingServer(Server):
    def __init__(self, observer: Observer, environment: Environment, config: ServerConfig) -> None:
        super().__init__(
            replace(environment, fault_points=_ObservedPoints(environment.fault_points, observer, config.name)),
            replace(config, preserves_rows=True),
        )
        self._observer = observer
        self._queued: list[Attempt] = []

    async def insert(
        self, database: str, table: str, options: InsertOptions, source_number: int, block: pa.Table
    ) -> BlockOutcome:
        attempt = await self._observer.received(self._config.name, f"{database}.{table}", options, block)
        attempt.error = NO_RESPONSE  # unless it gets further
        _CURRENT.set([attempt])
        try:
            outcome = await super().insert(database, table, options, source_number, block)
            attempt.error = failure.name if (failure := outcome.failure()) else ""
            return outcome
        except ClickHouseError as error:
            attempt.error = NO_RESPONSE if isinstance(error, ConnectionDropped) else error.name
            raise
        finally:
            self._observer.answered(attempt)

    async def _insert(
        self, database: str, table: str, options: InsertOptions, source_number: int, block: pa.Table
    ) -> BlockOutcome:
        (attempt,) = _CURRENT.get()
        self._queued.append(attempt)
        try:
            attempt.outcome = await super()._insert(database, table, options, source_number, block)
            attempt.is_unconfirmed = attempt.outcome.status is InsertStatus.QUEUED
            return attempt.outcome
        finally:
            if attempt in self._queued and not attempt.is_unconfirmed:
                self._queued.remove(attempt)

    async def insert_together(
        self, database: str, table: str, options: InsertOptions, tokens: Sequence[SourceToken], block: pa.Table
    ) -> BlockOutcome:
        flushed = [
            each
            for each in self._queued
            if (each.table, each.block.column_names) == (f"{database}.{table}", block.column_names)
            and replace(each.options, insert_deduplication_token="") == options
            and (Point.BEFORE_WRITE, "") not in each.points
        ][: len(tokens)]
        self._queued = [each for each in self._queued if each not in flushed]
        _CURRENT.set(flushed)
        error = "a crash of the replica"
        try:
            outcome = await super().insert_together(database, table, options, tokens, block)
            error = failure.name if (failure := outcome.failure()) else ""
            for attempt, parts in zip(flushed, outcome.inserts, strict=False):
                attempt.outcome = replace(outcome, parts=parts)
            return outcome
        except ClickHouseError as problem:
            error = problem.name
            raise
        finally:
            for attempt in flushed:
                attempt.flush_error = error

    async def execute(self, command: Command) -> list[dict[str, Any]]:
        if isinstance(command, Mutate):
            self._observer.mutated(f"{command.database}.{command.table}")
        return await super().execute(command)

    async def scan(self, database: str, table: str, *arguments: Any, **options: Any) -> pa.Table:
        self._observer.scanned(self._config.name, f"{database}.{table}")
        return await super().scan(database, table, *arguments, **options)
