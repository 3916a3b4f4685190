"""Run a statement on one replica of a shard (ClickHouse: DDLWorker.cpp, `tryExecuteQueryOnLeaderReplica`)."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass

from coordinator.api import Create, Delete, MultiFailed, NodeExists, Set, Watch
from replica.api.errors import (
    CannotAssignAlter,
    KeeperException,
    MemoryLimitExceeded,
    NotALeader,
    StdException,
    TableIsReadOnly,
    TimeoutExceeded,
    TooManySimultaneousQueries,
    Unfinished,
)
from replica.cluster.ddl_queue.entry import ExecutionStatus, host_znode
from replica.replication.keeper.session import ServerSession
from replica.replication.state.replicated import TableState

MOST_TRIES = 4
_CANNOT_ALLOCATE_MEMORY = 173
# `DDLWorker::tryExecuteQuery`. StdException stands for every exception that is not ClickHouse's own.
_RETRIED = (
    *(KeeperException, Unfinished, NotALeader, TableIsReadOnly, CannotAssignAlter),
    *(TooManySimultaneousQueries, MemoryLimitExceeded, StdException),
)
RETRIED_CODES = frozenset((*(error.code for error in _RETRIED), _CANNOT_ALLOCATE_MEMORY))
_LONGEST_SECONDS = 3600
READ_ONLY_SECONDS = 60  # a table is read-only for a while after each start and each new session
_PAUSE_SECONDS = 0.25


@dataclass(frozen=True, slots=True)
class Outcome:
    """`shard` is set if this host executed the statement for that shard, whose lock it still holds."""

    status: ExecutionStatus
    shard: str = ""


@dataclass(frozen=True, slots=True)
class ShardExecution:
    """`shard` is the path of the shard's znode. `table` returns None while the table is not loaded."""

    session: ServerSession
    shard: str
    host: str
    table: Callable[[], TableState | None]
    execute: Callable[[], Awaitable[ExecutionStatus]]

    async def run(self, delay: float) -> Outcome:
        """Execute the statement, or wait until another replica has. Leave it to the others for `delay` seconds."""
        session, loop = self.session, asyncio.get_running_loop()
        started, last = loop.time(), ExecutionStatus()
        await self._create_znodes()
        while (waited := loop.time() - started) < _LONGEST_SECONDS:
            executed = Watch()
            if await session.exists(f"{self.shard}/executed", executed):
                return Outcome(ExecutionStatus())
            if waited >= delay and self._may_lead(waited) and await self._lock():
                done, counter = await session.get_many([f"{self.shard}/executed", f"{self.shard}/tries_to_execute"])
                tries = int(counter[0]) if counter and counter[0].isdigit() else MOST_TRIES
                if done is None and tries < MOST_TRIES:
                    await session.multi_checked([Set(f"{self.shard}/tries_to_execute", b"%d" % (tries + 1))])
                    last = await self.execute()
                    if last.code not in RETRIED_CODES:
                        return Outcome(last, self.shard)
                await session.multi_checked([Delete(f"{self.shard}/lock")])
                if done is None and tries >= MOST_TRIES:
                    return Outcome(ExecutionStatus.of(_out_of_tries(last)))
            with suppress(TimeoutError):
                await asyncio.wait_for(executed.wait(), max(_PAUSE_SECONDS, waited / 10))
        reason = "no replica of the shard has executed it for an hour. One needs replicated_can_become_leader = 1"
        return Outcome(ExecutionStatus.of(TimeoutExceeded(f"Cannot execute replicated DDL query: {reason}")))

    def _may_lead(self, waited: float) -> bool:
        """A read-only replica would use up the tries of the whole shard."""
        table = self.table()
        if table is not None and not table.structure.settings.replicated_can_become_leader:
            return False
        return table is None or not table.is_readonly or waited >= READ_ONLY_SECONDS

    async def _create_znodes(self) -> None:
        with suppress(NodeExists):
            await self.session.create(self.shard.rpartition("/")[0])
        try:
            await self.session.multi([Create(self.shard), Create(f"{self.shard}/tries_to_execute", b"0")])
        except MultiFailed as failure:
            if not isinstance(failure.error, NodeExists):
                raise

    async def _lock(self) -> bool:
        lock = Create(f"{self.shard}/lock", host_znode(self.host).encode(), ephemeral=True)
        try:
            await self.session.multi_checked([lock])
        except MultiFailed as failure:
            if not isinstance(failure.error, NodeExists):
                raise
            found = (await self.session.get_many([lock.path]))[0]
            return found is not None and found[1].ephemeral_owner == self.session.session_id
        return True


def _out_of_tries(last: ExecutionStatus) -> Unfinished:
    cause = f". The last error on this host: {error.message}" if (error := last.error()) else ""
    return Unfinished(f"Cannot execute replicated DDL query, maximum retries exceeded{cause}")
