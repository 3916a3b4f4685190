"""A running cluster and a snapshot file, behind the same methods."""

from __future__ import annotations

import asyncio
import ssl
import time
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field, replace
from typing import Protocol, TypeVar

from clickhouse_sim.inspector.sources.capture import Detail, capture, capture_ids, locate
from clickhouse_sim.inspector.sources.discovery import TableName, databases_named, is_below, paths_named
from clickhouse_sim.inspector.sources.readers import PacedReader, Reader, SnapshotReader
from clickhouse_sim.inspector.sources.recheck import (
    changed_znodes,
    known_tables,
    recently_detached,
    registrations,
    suspect_tables,
    unsettled_znodes,
    unused_tables,
)
from clickhouse_sim.inspector.sources.session import KeptSession, with_session
from clickhouse_sim.inspector.sources.snapshot import RENAMED, ServerReport, Snapshot, Structure, is_path, is_root
from clickhouse_sim.inspector.sources.sql.znodes import SqlZnodes
from clickhouse_sim.inspector.sources.targets import has_differences, named_targets, uneven_views
from coordinator.api import CoordinatorUnreachable, SessionLost

T = TypeVar("T")

_SETTLING_SECONDS = 1.0
_MOST_READS = 3  # one statement can spoil two reads, because its replicas execute it one after the other


class OnlyServersRespond(CoordinatorUnreachable):
    """Keeper is unreachable. `snapshot` has what the servers report, and no znodes."""

    def __init__(self, reason: str, snapshot: Snapshot) -> None:
        super().__init__(reason)
        self.snapshot = snapshot


class Source(Protocol):
    @property
    def name(self) -> str: ...

    def read(self, work: Callable[[Reader], Awaitable[T]]) -> T: ...

    def snapshot(self, scope: str = "", detail: Detail = Detail.DIAGNOSIS) -> Snapshot: ...


@dataclass(frozen=True, slots=True)
class LiveSource:
    """`rate` is in requests per second. Each call opens a session, unless one is `kept`. Raises CoordinationError.

    With `through`, a server reads the znodes instead. `roots` are the paths to search, by default all.
    """

    name: str
    rate: float
    servers: Callable[[], list[ServerReport]] = list
    digest: str = field(default="", repr=False)
    tls: ssl.SSLContext | None = None
    through: SqlZnodes | None = None
    roots: Sequence[str] = ()
    kept: KeptSession | None = None

    def read(self, work: Callable[[Reader], Awaitable[T]]) -> T:
        if self.through:
            return self.through.read(work)
        run = self.kept.run if self.kept else with_session
        return run(self.name, lambda session: work(PacedReader(session, self.rate)), digest=self.digest, tls=self.tls)

    def snapshot(self, scope: str = "", detail: Detail = Detail.DIAGNOSIS) -> Snapshot:
        """Raises OnlyServersRespond instead of another error of Keeper, if a server responds."""
        try:
            snapshot = self._settled_snapshot(scope, detail)
        except (CoordinatorUnreachable, SessionLost) as error:
            servers = self.servers()
            if not any(server.rows for server in servers):
                raise
            unsearched = {"/": str(error).rstrip(".")}
            found = Snapshot(time.time(), servers=servers, unsearched=unsearched, scope=scope)
            raise OnlyServersRespond(str(error), found) from error
        snapshot.is_from_sql = self.through is not None
        return snapshot

    def _settled_snapshot(self, scope: str, detail: Detail) -> Snapshot:
        """Return the first snapshot in which everything can be compared, or else the last one."""
        if detail < Detail.DIAGNOSIS:
            return self._snapshot(scope, detail)
        existing = None
        uneven: set[tuple[str, TableName]] = set()
        for _ in range(_MOST_READS):
            snapshot = self._snapshot(scope, detail)
            snapshot.unsettled = self._unsettled(snapshot)
            if existing is None:
                existing = known_tables(snapshot) - unused_tables(snapshot)
            snapshot.newer = sorted(snapshot.busy_tables - existing)
            # A statement that creates or drops a view may have begun after the DDL queue was read.
            earlier, uneven = uneven, uneven_views(snapshot.servers)
            is_renamed = any(RENAMED in server.unread.values() for server in snapshot.servers)
            if not (snapshot.busy_tables or is_renamed or uneven - earlier):
                break
        if tables := recently_detached(snapshot):
            self.read(lambda reader: capture_ids(reader, snapshot, tables))
        return snapshot

    def _snapshot(self, scope: str, detail: Detail) -> Snapshot:
        snapshot = self.read(lambda reader: capture(reader, scope, detail, roots=self.roots))
        database, snapshot.servers = snapshot.named_database, self.servers()
        if detail is Detail.LOG:
            return snapshot
        unread = databases_named(scope, snapshot.paths(Structure.DATABASE), snapshot.servers) - set(snapshot.ddl_logs)
        unread |= paths_named(scope, snapshot.servers).difference(snapshot.tables)
        needs_more = named_targets(scope, snapshot.servers) or has_differences(scope, snapshot.servers)
        if unread or snapshot.named_database != database or needs_more:
            snapshot = self.read(lambda reader: capture(reader, scope, detail, snapshot.servers, self.roots))
            snapshot.servers = self.servers()
        snapshot.changed = changed_znodes(snapshot, self.read, self.servers)
        return snapshot

    def _unsettled(self, snapshot: Snapshot) -> list[str]:
        """Read the suspect tables again after a pause, and return `Snapshot.unsettled`."""
        suspects = suspect_tables(snapshot)
        if not suspects:
            return []
        self.read(lambda reader: asyncio.sleep(_SETTLING_SECONDS))
        before = self.read(lambda reader: registrations(reader, suspects))
        servers = self.servers()
        after = self.read(lambda reader: registrations(reader, suspects))
        return unsettled_znodes(snapshot, servers, before, after)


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
        found = Snapshot(0)  # a snapshot without znodes records that the search found no tables
        if roots := list(filter(is_root, self.recorded.nodes)):
            found = self.read(lambda reader: locate(reader, scope, detail, servers, roots))
        prefix = scope if is_path(scope) else "/"
        hidden = {path: reason for path, reason in self.recorded.unsearched.items() if is_below(path, prefix)}
        return replace(
            self.recorded,
            tables=found.tables,
            unsearched=found.unsearched | hidden,
            scope=scope or self.recorded.scope,
            structures=found.structures | self.recorded.structures,
            ddl_logs=found.ddl_logs,
            other_logs=found.other_logs,
            targets=named_targets(scope or self.recorded.scope, servers),
        )
