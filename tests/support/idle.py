"""A registered replica in which nothing runs by itself: a test calls one moving part of it at a time."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass, replace
from typing import Any

from coordinator.api import Operation, Result
from coordinator.clients.local_client import LocalCoordinator
from replica.api.commands import BlockOutcome
from replica.dedup.tokens import SourceToken
from replica.protocol.log_entry import EntryType, LogEntry
from replica.protocol.part_name import PartName
from replica.protocol.znodes import Host
from replica.replication.async_insert.queue import AsyncInserts
from replica.replication.insert.piece import Piece
from replica.replication.insert.sink import prepare_block
from replica.replication.keeper.session import ServerSession, SessionKeeper, open_server_session
from replica.replication.log.log_puller import LogPuller
from replica.replication.merges.assigner import MergeAssigner
from replica.replication.scheduling.pools import Pools
from replica.replication.state.replicated import TableState
from replica.replication.state.stored_table import ServerShare
from replica.server.engines.replicated_merge_tree import ReplicatedTable
from replica.server.service.catalog import Catalog
from replica.server.system_tables import scan_system_table
from replica.server.system_tables.asked import Asked
from replica.storage.runtime.environment import Environment
from replica.storage.telemetry.query_log import QueryLog
from replica.storage.telemetry.zookeeper_log import ZooKeeperLog
from tests.support.cluster import Cluster, definition, rows

HOST = Host("r", 9009, 0, "default", "t")


@dataclass
class IdleReplica:
    """A table of one server, with the server's session."""

    table: ReplicatedTable
    session: ServerSession
    environment: Environment
    coordinator: LocalCoordinator

    @property
    def state(self) -> TableState:
        return self.table.state

    async def later_session(self) -> ServerSession:
        """What this very server would have after its session is lost, though that still lives."""
        return await open_server_session(
            self.environment.coordinator, self.state.server.server_uuid, ZooKeeperLog(self.environment.clock)
        )

    def after(self, method: str, effect: Callable[[], Awaitable[object]]) -> None:
        """Let something happen right after the next call of a method of the session."""
        real = getattr(self.session, method)

        async def called(*arguments: Any, **options: Any) -> Any:
            setattr(self.session, method, real)
            result = await real(*arguments, **options)
            await effect()
            return result

        setattr(self.session, method, called)

    def before(self, method: str, effect: Callable[[], Awaitable[object]]) -> None:
        """Let something happen right before the next call of a method of the session."""
        real = getattr(self.session, method)

        async def called(*arguments: Any, **options: Any) -> Any:
            setattr(self.session, method, real)
            await effect()
            return await real(*arguments, **options)

        setattr(self.session, method, called)

    def recorded_multis(self) -> list[list[Operation]]:
        """The multis that the session sends from now on."""
        sent: list[list[Operation]] = []
        real = self.session.multi

        async def multi(operations: Any) -> list[Result]:
            sent.append(list(operations))
            return await real(operations)

        self.session.multi = multi  # type: ignore[method-assign]
        return sent


@contextlib.asynccontextmanager
async def idle_replica(
    cluster: Cluster,
    name: str,
    *,
    operation_timeout_seconds: float = 5.0,
    settings: dict[str, str] | None = None,
    **changes: Any,
) -> AsyncIterator[IdleReplica]:
    """Registered, its disk read, its session alive; neither active nor with a queue."""
    coordinator = cluster.coordinator(name, operation_timeout_seconds)
    environment = replace(cluster.environment(name, coordinator), **changes)
    sessions = SessionKeeper(environment.coordinator, f"uuid-of-{name}", ZooKeeperLog(environment.clock))
    share = ServerShare(
        environment,
        cluster.settings,
        sessions,
        Pools(cluster.settings),
        f"uuid-of-{name}",
        Catalog(environment.disk).add,
        QueryLog(environment.clock),
    )
    table = ReplicatedTable(share, definition(uuid="u", settings=settings or {}), {"shard": "01", "replica": name})
    keeper = asyncio.create_task(sessions.run())
    try:
        session = await sessions.live()
        await table.register()
        await table.load()
        yield IdleReplica(table, session, environment, coordinator)
    finally:
        keeper.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await keeper


def activate(state: TableState, session: ServerSession) -> None:
    """Writable from now on, with nobody who pulls, executes or assigns."""
    puller = LogPuller(state, session)
    state.become_active(session, MergeAssigner(state, session, puller), puller)


def fetch_of(part: str, create_time: int = 1000) -> LogEntry:
    return LogEntry(EntryType.GET_PART, create_time, "r9", new_part=PartName.parse(part))


def piece_of(state: TableState, *keys: int) -> Piece:
    """The one piece that these rows of one partition make."""
    block = rows(*keys)
    token = SourceToken(block.num_rows)
    (piece,) = prepare_block(state.structure, state.environment.codec, [token], block, deduplicated=True).pieces
    return piece


async def system_rows(replica: IdleReplica, table: str) -> list[dict[str, Any]]:
    """The rows of a system table, as the replica's server would give them."""
    share = replica.state.server
    queued = AsyncInserts(share.environment.clock, _insert_together)
    asked = Asked(replica.state.znodes.name, {}, share, [replica.state], queued)
    return (await scan_system_table(table, asked)).to_pylist()


async def _insert_together(*arguments: object) -> BlockOutcome:
    raise AssertionError("nothing is queued here")
