"""A running cluster and a snapshot file, behind the same methods."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field, replace
from typing import TypeVar

from clickhouse_sim.inspector import znodes
from clickhouse_sim.inspector.sources.capture import Detail, capture, locate
from clickhouse_sim.inspector.sources.discovery import databases_named, is_below
from clickhouse_sim.inspector.sources.readers import PacedReader, Reader, SnapshotReader
from clickhouse_sim.inspector.sources.recheck import (
    add_restored_ids,
    changed_znodes,
    registrations,
    suspect_tables,
    unsettled_znodes,
)
from clickhouse_sim.inspector.sources.snapshot import ServerReport, Snapshot, Structure

T = TypeVar("T")

_SETTLING_SECONDS = 1.0


@dataclass(frozen=True, slots=True)
class LiveSource:
    """`rate` is in requests per second. Each call opens a session, and raises CoordinationError."""

    name: str
    rate: float
    servers: Callable[[], list[ServerReport]] = list
    digest: str = field(default="", repr=False)
    tls: ssl.SSLContext | None = None

    def read(self, work: Callable[[Reader], Awaitable[T]]) -> T:
        return znodes.with_session(
            self.name, lambda session: work(PacedReader(session, self.rate)), digest=self.digest, tls=self.tls
        )

    def snapshot(self, scope: str = "", detail: Detail = Detail.DIAGNOSIS) -> Snapshot:
        snapshot = self.read(lambda reader: capture(reader, scope, detail))
        if detail is Detail.LOG:
            snapshot.servers = self.servers()
        else:
            database, snapshot.servers = snapshot.named_database, self.servers()
            unread = databases_named(scope, snapshot.paths(Structure.DATABASE), snapshot.servers) - set(
                snapshot.ddl_logs
            )
            if unread or snapshot.named_database != database:
                snapshot = self.read(lambda reader: capture(reader, scope, detail, snapshot.servers))
                snapshot.servers = self.servers()
            snapshot.changed = self.read(lambda reader: changed_znodes(reader, snapshot))
        if detail is Detail.DIAGNOSIS and any(server.rows.get("detached_parts") for server in snapshot.servers):
            self.read(lambda reader: add_restored_ids(reader, snapshot))
        return snapshot

    def confirm(self, snapshot: Snapshot) -> None:
        """Read the suspect tables again after a pause, and set `snapshot.unsettled`."""
        if suspects := suspect_tables(snapshot):
            self.read(lambda reader: asyncio.sleep(_SETTLING_SECONDS))
            before = self.read(lambda reader: registrations(reader, suspects))
            servers = self.servers()
            after = self.read(lambda reader: registrations(reader, suspects))
            snapshot.unsettled = unsettled_znodes(snapshot, servers, before, after)


@dataclass(frozen=True, slots=True)
class RecordedSource:
    name: str
    recorded: Snapshot

    def read(self, work: Callable[[Reader], Awaitable[T]]) -> T:
        async def run() -> T:
            return await work(SnapshotReader(self.recorded))

        return asyncio.run(run())

    def snapshot(self, scope: str = "", detail: Detail = Detail.DIAGNOSIS) -> Snapshot:
        servers = self.recorded.servers
        # A snapshot without znodes records that the search found no tables.
        found = (
            self.read(lambda reader: locate(reader, scope, detail, servers)) if self.recorded.nodes else Snapshot(0)
        )
        prefix = scope if scope.startswith("/") else "/"
        hidden = {path: reason for path, reason in self.recorded.unsearched.items() if is_below(path, prefix)}
        return replace(
            self.recorded,
            tables=found.tables,
            unsearched=found.unsearched | hidden,
            scope=scope or self.recorded.scope,
            structures=found.structures | self.recorded.structures,
            ddl_logs=found.ddl_logs,
        )

    def confirm(self, snapshot: Snapshot) -> None:
        """The file has the result of the second read."""


Source = LiveSource | RecordedSource
