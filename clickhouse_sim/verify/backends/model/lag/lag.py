"""Keep replicas behind until the program waits for them. Everything here runs on the cluster's event loop.

A replica that lacks a write does not execute its queue of that table, as if it were slow. This is a schedule that
ClickHouse allows: nothing bounds replication lag, or the time until a mutation starts.

Any replica of a shard may execute an ALTER or OPTIMIZE with ON CLUSTER. Under the fault `lag`, one that lags does,
and otherwise the program's own server. An OPTIMIZE that can select no parts waits for the queue of its replica.

ON CLUSTER does not wait for the other replicas: they report success once the statement is executed for their shard
(DDLWorker.cpp, `tryExecuteQueryOnLeaderReplica`). Only `alter_sync` and `mutations_sync` make its executor wait.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from itertools import count

from clickhouse_sim.throwaway.replica_set import ReplicaSet
from clickhouse_sim.verify.backends.model.lag.ddl_tasks import DdlTasks, log_of
from clickhouse_sim.verify.backends.model.lag.downtime import Downtime
from clickhouse_sim.verify.backends.model.lag.partial_mutation import PartialMutation
from clickhouse_sim.verify.backends.model.lag.sends import Sends
from clickhouse_sim.verify.history.conditions import Staleness
from clickhouse_sim.verify.history.statements import Statement
from clickhouse_sim.verify.injection.lag import LagPolicy, Poll, alters_among
from coordinator.api import CoordinationError
from replica.api.commands import (
    Action,
    AlterSettings,
    AlterTable,
    Definition,
    Mutate,
    OptimizeTable,
    SyncMode,
    SyncReplica,
)
from replica.api.errors import ClickHouseError, TableIsReadOnly
from replica.cluster.database.execution import is_synchronous
from replica.definition.metadata.alter_actions import is_local, parse_actions
from replica.protocol.log_entry import INSERT_TYPES, MERGE_TYPES, EntryType, LogEntry
from replica.replication.keeper.metadata_transaction import current_transaction
from replica.replication.log.sync import LIGHTWEIGHT_TYPES
from replica.replication.mutations.loading import load_mutations
from replica.replication.state.replicated import TableState
from replica.replication.state.stored_table import StoredTable

_CATCH_UP_SECONDS = 30.0
_POLL_SECONDS = 0.002
_DDL_SECONDS = 10.0
_RANGE_TYPES = (EntryType.DROP_RANGE, EntryType.DROP_PART, EntryType.REPLACE_RANGE)
STOP_REPLICATION = (Action.FETCHES, Action.REPLICATION_QUEUES, Action.PULLING_REPLICATION_LOG)

Copy = tuple[str, str]
"""A server, and the `identity` of a table."""


def identity(table: StoredTable) -> str:
    """Return the ZooKeeper path, which survives RENAME and EXCHANGE, or the name of a non-replicated table."""
    return table.znodes.table.root if isinstance(table, TableState) else table.full_name


class Lag:
    def __init__(self, replicas: ReplicaSet, policy: LagPolicy) -> None:
        self._replicas = replicas
        self.policy = policy
        self._missing: dict[Copy, list[Statement]] = defaultdict(list)
        self._subqueries: dict[str, tuple[Statement, dict[str, str]]] = {}  # by the table that is mutated
        self._unassigned: dict[str, list[Statement]] = {}  # mutations that nothing has waited for, by table
        self._partial: dict[str, PartialMutation] = {}  # by table
        self.ddl = DdlTasks(replicas)
        self.sends = Sends(replicas)
        self.downtime = Downtime(replicas)
        self._late_ddl: dict[tuple[str, str], str] = {}  # the last held task, by server and log
        self._blocking_ddl: set[Copy] = set()  # a database's worker waits for these, but its client does not
        self._refreshing: set[tuple[Statement, Copy]] = set()  # on Cloud, these wait for the current parts
        self._waiters: list[tuple[object, Copy | None]] = []  # None stands for all copies
        self._writers: set[Statement] = set()
        self._write_numbers = count(1)
        self._changed = asyncio.Event()

    async def hold_queue(self, copy: Copy) -> None:
        """Return when the table may execute its queue on that server."""
        while self._missing.get(copy) and not any(awaited in (None, copy) for _, awaited in self._waiters):
            await self._changed.wait()

    def holds_entry(self, copy: Copy, entry: LogEntry) -> bool:
        """Return True if this copy must not execute a log entry yet.

        A queue is not executed in order, so a statement that waits for one entry says nothing about the others.
        """
        if entry.type is EntryType.MUTATE_PART and copy[1] in self._partial:
            return self._partial[copy[1]].holds(entry)
        return bool(self._missing.get(copy)) and not any(
            awaited is None
            or (awaited == copy and (not isinstance(each, Statement) or self._needs(each, copy, entry)))
            for each, awaited in self._waiters
        )

    def _needs(self, statement: Statement, copy: Copy, entry: LogEntry) -> bool:
        """Return True if the statement may be unable to end before the copy has executed the entry."""
        if (statement, copy) in self._refreshing and self._changes_shared_parts(copy, entry):
            return True
        match statement.last_command:
            case SyncReplica(mode=mode, source_replicas=sources):
                if sources and entry.source_replica and entry.source_replica not in sources:
                    return False
                return mode is not SyncMode.LIGHTWEIGHT or entry.type in LIGHTWEIGHT_TYPES
            case OptimizeTable():
                return entry.type in MERGE_TYPES
            case Mutate() | AlterTable() | AlterSettings():
                return entry.type in (EntryType.MUTATE_PART, EntryType.ALTER_METADATA) or any(
                    table.mutations.pending_for(part)
                    for table in self._replicated(copy)
                    for part in entry.virtual_parts
                )
            case _ if statement.attempts:
                return bool(entry.quorum)
            case _:  # a partition command
                own = {table.znodes.name for name in statement.servers for table in self._replicated((name, copy[1]))}
                return entry.type in _RANGE_TYPES and entry.source_replica in own

    def _changes_shared_parts(self, copy: Copy, entry: LogEntry) -> bool:
        """Return True if SYSTEM SYNC REPLICA … LIGHTWEIGHT on Cloud needs the entry. See `sync_replica`."""
        if entry.type is EntryType.ALTER_METADATA:  # a mutation may be behind it
            queued = (queued.entry for table in self._replicated(copy) for queued in table.queue)
            return any(other.type in MERGE_TYPES and self._changes_shared_parts(copy, other) for other in queued)
        if entry.type not in MERGE_TYPES or entry.new_part is None:
            return entry.type in LIGHTWEIGHT_TYPES
        tables = (table for name in self._replicas.names for table in self._replicated((name, copy[1])))
        return any(part.name.contains(entry.new_part) for table in tables for part in table.store.parts())

    def missing_on(self, server: str) -> int:
        """Return how many writes the server lacks."""
        return sum(len(writes) for copy, writes in self._missing.items() if copy[0] == server)

    async def hold_mutations(self, table: str) -> None:
        """Return when the table's mutations may enter its log. Until then, SYNC REPLICA does not wait for them."""
        while table in self._unassigned:
            await self._changed.wait()

    # --- what statements do --------------------------------------------------------------------------------------

    async def starting(self, statement: Statement) -> None:
        """Let replicas catch up if the statement must see fresh data, or repeats one that the program waits on."""
        poll = self.policy.due_poll(statement) if self.policy.has_begun else None
        if poll and (poll.is_in_vain or poll.last.counts_part_checks):
            await self._replicas.resolve_uncertain_parts()
        if not self.policy.is_visible:
            await self.catch_up([statement.replica])
            if statement.uses_keeper or self._has_distributed_table(statement.replica):  # it may use other servers
                altered = [copy for copy, missing in self._missing.items() if alters_among(missing)]
                await asyncio.gather(*map(self.catch_up_copy, altered))
            return
        if poll and poll.is_in_vain:
            await self.catch_up()
        elif poll:
            servers = {statement.replica, *poll.last.servers}
            await self.execute_late_ddl(servers)
            if "distribution_queue" in poll.last.inspects or any(map(self.sends.waiting_for, poll.last.reads)):
                await self.sends.flush()
            await asyncio.gather(*map(self.catch_up_copy, self._awaited(poll, servers)))

    def _has_distributed_table(self, server: str) -> bool:
        host = self._replicas.running.get(server)
        return bool(host and host.server.views.distributed)

    def _awaited(self, poll: Poll, servers: Iterable[str]) -> Iterator[Copy]:
        for server in filter(self._replicas.running.__contains__, servers):
            tables = {table.full_name: table for table in self._replicas.host(server).server.stored_tables()}
            mutating = [name for name, table in tables.items() if table.mutations.unfinished()]
            yield from ((server, identity(tables[name])) for name in poll.awaited(tables, mutating))

    async def reading(self, statement: Statement, copy: Copy, name: str, *, reaches_program: bool = True) -> None:
        """Before the first fault, a copy catches up only if the program would otherwise notice its lag."""
        statement.reads.add(name)
        statement.read_on |= {copy[0]}
        if any(table.parts_to_check.uncertain for table in self._replicated(copy)):
            statement.uncertain_reads.add(name)
        if (statement, copy) in self._refreshing:
            self._note_refresh(statement, copy)
        if not self.policy.is_visible and (reaches_program or self.policy.staleness is Staleness.NONE):
            await self.catch_up_copy(copy)
        elif missing := [each for each in self._missing.get(copy, ()) if each is not statement]:
            statement.stale[name] = missing
            statement.stale_on.setdefault(name, set()).add(copy[0])

    def _note_refresh(self, statement: Statement, copy: Copy) -> None:
        """Remove from a copy's missing writes those that the statement has waited for.

        The copy now lacks only concurrent writes, ALTERs, and the changes that no replica has had to finish.
        """
        self._missing[copy] = [
            write
            for write in self._missing[copy]
            if write.ended is None
            or write.ended > statement.started
            or write in self._unassigned.get(copy[1], ())
            or isinstance(write.last_command, AlterTable)
            or (isinstance(write.last_command, OptimizeTable) and not write.last_command.alter_sync)
            or (isinstance(write.last_command, Mutate) and not write.last_command.mutations_sync)
        ]

    def replicas_of(self, server: str, table: str) -> list[str]:
        """Return the servers of this one's shard, and any others that have a replica of the table."""
        shard_of = self._replicas.topology.shard_of
        return [
            name
            for name in self._replicas.names
            if shard_of(name) == shard_of(server) or self._replicated((name, table))
        ]

    def check_columns(self, statement: Statement, copy: Copy, name: str) -> None:
        """Mark a statement that uses the columns of a copy that has not executed an ALTER."""
        if alters := alters_among(each for each in self._missing.get(copy, ()) if each is not statement):
            statement.stale.setdefault(name, alters)
            statement.stale_on.setdefault(name, {copy[0]})

    def _check_named_tables(self, statement: Statement, servers: Iterable[str]) -> None:
        for server in filter(self._replicas.running.__contains__, servers):
            for table in self._replicas.host(server).server.stored_tables():
                if (table.database, table.name) in statement.facts.tables:
                    self.check_columns(statement, (server, identity(table)), table.full_name)

    async def writing(self, statement: Statement, table: str, servers: Iterable[str]) -> None:
        """Call before a write that these servers will execute in the background."""
        command = statement.last_command
        if isinstance(command, AlterTable) and all(map(is_local, parse_actions(command.actions))):
            servers = ()  # comments and settings do not enter the log
        for copy in [(server, table) for server in servers]:
            missing = self._missing[copy]
            if missing and missing[-1] is statement:
                continue
            if self.policy.must_catch_up(len(missing)):
                await self.catch_up_copy(copy)
            self._missing[copy].append(statement)
        self._writers.add(statement)
        if table not in statement.write_numbers:
            statement.write_numbers[table] = next(self._write_numbers)

    async def mutating_by_subquery(self, statement: Statement, table: str, sources: dict[str, str]) -> None:
        """Call before `writing`. `sources` are the identities of the tables that the subquery reads, by name.

        Each replica evaluates the subquery on its own copies, and the first result that is committed wins.
        """
        for each in (table, *(() if self.policy.is_visible else sources.values())):
            await asyncio.gather(*(self.catch_up_copy((server, each)) for server in self._replicas.names))
        if self.policy.is_visible:
            self._subqueries[table] = (statement, sources)

    def mutating(self, statement: Statement, table: str) -> None:
        self._unassigned.setdefault(table, []).append(statement)

    async def mutate_partly(self, statement: Statement, number: int) -> None:
        """Let each replica apply the statement's waiting mutation to some parts. See `PartialMutation.choose`."""
        for path in [path for path, waiting in self._unassigned.items() if statement in waiting]:
            await self.downtime.end()
            await self._replicas.heal()
            copies = [(server, path) for server in self._replicas.names]
            partial = PartialMutation([table for copy in copies for table in self._replicated(copy)])
            statement.mutated_parts = await partial.choose(number)
            self._subqueries.pop(path, None)
            self._partial[path] = partial
            with ExitStack() as stack:
                stack.callback(self._partial.pop, path, None)
                for copy in copies:
                    stack.enter_context(self._opened(copy))
                await self._start_mutations(path)
                await partial.wait()

    def defer(self, server: str, task: str) -> None:
        self._late_ddl[server, log_of(task)] = task

    async def awaiting(self, statement: Statement, copy: Copy) -> None:
        """Let a copy execute its queue until the statement ends."""
        if self.policy.is_visible and _has_reported_success(statement):
            command = statement.last_command
            awaits_all = isinstance(command, Mutate) and command.mutations_sync > 1  # one replica after the other
            servers = self.replicas_of(*copy) if awaits_all else [copy[0]]
            self._blocking_ddl.update((server, copy[1]) for server in servers)
            self.ddl.reported.add(statement)
            return
        if isinstance(statement.last_command, Mutate | AlterTable | OptimizeTable):
            await self._start_mutations(copy[1])
        elif self._replicas.topology.configured.is_cloud and isinstance(statement.last_command, SyncReplica | None):
            self._refreshing.add((statement, copy))
        self._open(statement, copy)

    async def unblock(self, statement: Statement) -> None:
        """Let all copies execute their queues until a statement ends that may be waiting for any of them."""
        statement.released.update(*self._missing.values())
        await self.downtime.end()
        await self._start_mutations(None)
        self._open(statement, None)

    async def ended(self, statement: Statement) -> None:
        has_written = statement in self._writers or any(each.is_unconfirmed for each in statement.attempts)
        if has_written and not statement.refusal:
            self.policy.note_progress()
        if statement.refusal:  # as while a sequential quorum is pending
            await self.downtime.end()
            self._check_named_tables(statement, sorted({statement.replica, *statement.servers}))
        elif any(isinstance(command, Definition) for command in statement.commands):  # as CREATE … AS other
            self._check_named_tables(statement, [statement.replica])
        if not statement.error:
            awaited = {copy for waiter, copy in self._waiters if waiter is statement and copy}
            await asyncio.gather(*(self._finish_wait(statement, each) for each in sorted(awaited)))
        self._waiters = [each for each in self._waiters if each[0] is not statement]

    async def _finish_wait(self, statement: Statement, copy: Copy) -> None:
        """Update what a copy lacks after a statement has waited for it.

        The copy has the statement's own effect, and all others unless its queue has entries that were held.
        """
        if (statement, copy) in self._refreshing:
            self._note_refresh(statement, copy)
        if not self.downtime.blocks(*copy) and all(
            self._needs(statement, copy, each.entry)
            or (each.entry.type in INSERT_TYPES and each.entry.source_replica == table.znodes.name)
            for table in self._replicated(copy)
            for each in table.queue
        ):
            await self.catch_up_copy(copy, starts_mutations=False)
        elif rest := [each for each in self._missing[copy] if each is not statement]:
            self._missing[copy] = rest

    # --- catching up ---------------------------------------------------------------------------------------------

    async def catch_up(self, servers: Iterable[str] | None = None) -> None:
        """Wait until these servers, or all, have executed everything so far. Later writes are held again."""
        names = list(self._replicas.names if servers is None else servers)
        await self.execute_late_ddl(names)
        await self.sends.flush()
        await asyncio.gather(*(self.catch_up_copy(copy) for copy in list(self._missing) if copy[0] in names))

    async def end(self) -> None:
        await self.downtime.end()
        await self.execute_late_ddl(self._replicas.names)
        await self._start_mutations(None)
        self._open(self, None)
        await self.sends.flush()
        self.sends.released.set()

    async def execute_late_ddl(self, servers: Collection[str]) -> None:
        """Release the held tasks of the DDL queue. One that takes long is taken to wait for replication."""
        blocking = [copy for copy in self._blocking_ddl if not set(self.replicas_of(*copy)).isdisjoint(servers)]
        await asyncio.gather(*map(self.catch_up_copy, sorted(blocking)))
        self._blocking_ddl.difference_update(blocking)
        for server, log in [key for name in servers for key in self._late_ddl if key[0] == name]:
            task = self._late_ddl.pop((server, log), "")
            if task and not await self.ddl.execute(server, task, _DDL_SECONDS):
                self.ddl.statements[task].released.update(*self._missing.values())
                await self._start_mutations(None)
                with self._opened(None):
                    await self.ddl.execute(server, task, _CATCH_UP_SECONDS)

    async def _start_mutations(self, table: str | None) -> None:
        self._unassigned = {name: each for name, each in self._unassigned.items() if table not in (None, name)}
        self._notify()
        for mutated in [each for each in self._subqueries if table in (None, each)]:
            if found := self._subqueries.pop(mutated, None):
                await self._evaluate_subquery(mutated, *found)

    async def _evaluate_subquery(self, table: str, statement: Statement, sources: dict[str, str]) -> None:
        """Execute the mutation first where its sources lack earlier writes, or else after all later ones."""

        def lacks(server: str) -> dict[str, list[Statement]]:
            for source in sources.values():
                if (statement, (server, source)) in self._refreshing:
                    self._note_refresh(statement, (server, source))
            missing = {name: self._missing[server, each] for name, each in sources.items()}
            earlier = {
                name: [each for each in found if each.number < statement.number] for name, found in missing.items()
            }
            return {name: found for name, found in earlier.items() if found}

        servers = [each for each in self._replicas.names if statement in self._missing[each, table]]
        if server := max(servers, key=lambda each: len(lacks(each)), default=None):
            statement.stale.update(stale := lacks(server))
            if not stale:
                for source in sources.values():
                    await self.catch_up_copy((server, source))
            await self.catch_up_copy((server, table))

    async def catch_up_copy(self, copy: Copy, *, starts_mutations: bool = True) -> None:
        held = [] if starts_mutations else self._unassigned.get(copy[1], [])
        if not (writes := [each for each in self._missing.get(copy, ()) if each not in held]):
            return
        if starts_mutations:
            await self._start_mutations(copy[1])
        with self._opened(copy), suppress(TimeoutError, ClickHouseError):
            async with asyncio.timeout(_CATCH_UP_SECONDS):
                if self.downtime.blocks(*copy):
                    await self.downtime.end()
                await self._replicas.heal()
                host = self._replicas.host(copy[0])
                for table in host.server.stored_tables():
                    if identity(table) == copy[1]:
                        await host.call(_execute_pending(table, with_mutations=not held))
            self._missing[copy] = [each for each in self._missing[copy] if each not in writes]

    @contextmanager
    def _opened(self, copy: Copy | None) -> Iterator[None]:
        self._open(waiter := object(), copy)
        try:
            yield
        finally:
            self._waiters.remove((waiter, copy))

    def _open(self, waiter: object, copy: Copy | None) -> None:
        self._waiters.append((waiter, copy))
        self._notify()
        for each in [copy] if copy else self._missing:
            for table in self._replicated(each):
                table.queue_changed.set()

    def _replicated(self, copy: Copy) -> list[TableState]:
        host = self._replicas.running.get(copy[0])
        tables = host.server.stored_tables() if host else ()
        return [each for each in tables if isinstance(each, TableState) and identity(each) == copy[1]]

    def _notify(self) -> None:
        changed, self._changed = self._changed, asyncio.Event()
        changed.set()


def _has_reported_success(statement: Statement) -> bool:
    """Return True if this task executes an entry of a Replicated database for another shard, and has committed it.

    The status that the client awaits is part of that commit (ReplicatedDatabaseQueryStatusSource.cpp).
    """
    transaction = current_transaction()
    is_reported = transaction is not None and transaction.is_committed and not transaction.is_initial
    return is_reported and not is_synchronous(statement.facts.settings)


async def _execute_pending(table: StoredTable, *, with_mutations: bool) -> None:
    """Wait for the log and the mutations, except for what fails or what the program has stopped."""
    names: list[str] = []
    stopped = table.blockers.is_stopped
    if isinstance(table, TableState):
        while not any(map(stopped, STOP_REPLICATION)):
            with suppress(TableIsReadOnly, CoordinationError):  # until it has a new session
                await table.puller().pull()
                await load_mutations(table, table.writable_session())
                break
            await asyncio.sleep(_POLL_SECONDS)
        else:
            return
        skipped = MERGE_TYPES if stopped(Action.MERGES) or stopped(Action.TTL_MERGES) else {EntryType.MUTATE_PART}
        names = [each.znode_name for each in table.queue if each.entry.type not in skipped]
    mutations = table.mutations.unfinished() if with_mutations and not stopped(Action.MERGES) else []
    while (isinstance(table, TableState) and any(name in table.queue for name in names)) or any(
        each in mutations for each in table.mutations.unfinished()
    ):
        if any(map(table.failure_of, mutations)):
            return
        await asyncio.sleep(_POLL_SECONDS)
