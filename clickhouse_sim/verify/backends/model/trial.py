"""One run of the program: record its history, and pass each event to the run's lag and faults.

The methods run on the cluster's event loop; `recording` and `adapters` call them.
"""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace

import numpy as np
import pyarrow as pa

from clickhouse_sim.access.redaction import SEEN
from clickhouse_sim.faults.catalog import FAULTS, Kind
from clickhouse_sim.sql.execute.on_cluster.wait import with_inner_settings
from clickhouse_sim.sql.execute.request import Client
from clickhouse_sim.sql.statements.create.create import DerivedCreate
from clickhouse_sim.sql.statements.parse import Parsed
from clickhouse_sim.throwaway.replica_set import ReplicaSet
from clickhouse_sim.verify.backends.model.effects import Effects, effects_of, tables_named
from clickhouse_sim.verify.backends.model.firing import Faults
from clickhouse_sim.verify.backends.model.lag.lag import Copy, Lag, identity
from clickhouse_sim.verify.backends.model.lag.late_write import LateWrite
from clickhouse_sim.verify.backends.model.placement import Placement
from clickhouse_sim.verify.backends.model.results import Results
from clickhouse_sim.verify.history.attempts import Attempt
from clickhouse_sim.verify.history.conditions import BackendConditions, Staleness
from clickhouse_sim.verify.history.places import Places
from clickhouse_sim.verify.history.statements import (
    REPLICATION_TABLES,
    History,
    Sender,
    Statement,
    error_name,
    is_detach,
)
from clickhouse_sim.verify.injection.balancer import move_on
from clickhouse_sim.verify.injection.lag import BLOCKED_SECONDS, LagPolicy
from clickhouse_sim.verify.injection.listener import Listener
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.report import COORDINATOR, PROGRAM, Cause
from clickhouse_sim.verify.statements.clock.recorder import ScopeRecorder
from coordinator.api import CoordinationError
from replica.api.commands import (
    AlterTable,
    Command,
    DeduplicateInsert,
    DeduplicateInsertSelect,
    DescribeTable,
    FlushDistributed,
    InsertOptions,
    Mutate,
    PartitionCommand,
    Question,
    ReloadDictionaries,
    ShowCreateTable,
    SwitchDistributedSends,
    SyncDatabaseReplica,
    SyncReplica,
)
from replica.api.errors import ClickHouseError, OnlyDeclared
from replica.api.fault_points import ConnectionDropped, Point
from replica.dedup.hashes import HashKind
from replica.definition.metadata.releases import ATOMIC_POPULATE, is_before
from replica.protocol.plurals import counted
from replica.replication.background.deduplication_window import DeduplicationWindows, window_of
from replica.replication.quorum.size import quorum_size
from replica.replication.state.replicated import TableState
from replica.storage.runtime.fault_points import Sharding

_COORDINATOR_STEPS = {Point.BLOCK_NUMBER_ALLOCATED: "allocate a block number", Point.AFTER_COMMIT: "commit a part"}
_Commit = AlterTable | Mutate | PartitionCommand


class Trial:
    """It records nothing before `start`, which sets `replicas` and creates `lag` and `faults`."""

    def __init__(
        self, options: Options, conditions: BackendConditions, places: Places | None, listener: Listener
    ) -> None:
        self._options = options
        self._places = places
        self._listener = listener
        self.conditions = conditions
        self._has_lag = any(injection.is_lag for injection in conditions.schedule)
        self.history = History(conditions.statements.vocabulary)
        self.scopes = ScopeRecorder()
        self.is_recording = False
        self.is_comparing = False  # verify itself reads the tables
        self.refused_use: Cause | None = None
        self.dictionaries: dict[str, list[tuple[str, str]]] = {}  # by server, when the program started
        self.forwarded: dict[int, tuple[Sequence[Attempt], bool]] = {}  # by the id of a block on its way to a shard
        self.populating: set[Statement] = set()  # those that wait for the running inserts into their source
        self.results = Results(conditions, self.history)
        self.placement = Placement(conditions.statements.usual_keys)
        self._last_points: dict[tuple[Attempt, str], Point] = {}  # on each server
        self._commits: Counter[str] = Counter()  # by ZooKeeper path
        self._connections: dict[object, int] = {}  # the first statement of each
        self._watches: dict[Statement, asyncio.Task[None]] = {}

    async def start(self, replicas: ReplicaSet) -> None:
        self.replicas = replicas
        options = self._options
        if self.conditions.balancer.routing == "round-robin":
            replicas.connections = None
        policy, late_write = LagPolicy(self.conditions.lag.staleness, options), self.conditions.lag.late_write
        self.lag = LateWrite(replicas, policy, late_write) if late_write else Lag(replicas, policy)
        self.faults = Faults(options, self.conditions, self.history, replicas, self.lag, self._places, self._listener)
        if self._has_lag:
            policy.begin()
        replicas.restarts = self.is_recording = True

    async def release_requests(self) -> None:
        self.faults.requests.release()

    async def end(self) -> None:
        """End the lag, outages and delays."""
        await self.faults.other.finish()
        self.faults.end()
        await self.replicas.heal()
        await self.lag.end()

    @property
    def holds_queues(self) -> bool:
        return self.is_recording and self.conditions.lag.staleness is not Staleness.NONE

    def statement_of(self, attempt: Attempt) -> Statement | None:
        return self.history.statement_of(attempt) if attempt.statement else None

    # --- statements ----------------------------------------------------------------------------------------------

    async def received(self, replica: str, sql: str, client: Client) -> Statement:
        statement = self.history.add(replica, sql, await self.faults.other.arriving(sql, client))
        self.history.add_step(statement, PROGRAM, replica, statement.text)
        if (balancer := self.replicas.connections) and balancer.latest:
            statement.connection = self._connections.setdefault(balancer.latest, statement.number)
        if self.conditions.balancer.routing == "round-robin" and statement.sender is not Sender.WRITER:
            move_on(self.replicas, self.conditions.balancer.routing)
        self.faults.received(statement)
        return statement

    async def starting(self, statement: Statement, parsed: Parsed) -> None:
        if statement.kind & Kind.WRITE:
            self._listener.on_write(statement)
        if self.conditions.servers.resolves_parts:
            await self.replicas.resolve_uncertain_parts()
        await self.faults.before(statement)
        if _populates_atomically(parsed) and not statement.is_logged_ddl:
            self.populating.add(statement)
        is_ddl = parsed.on_cluster or statement.is_logged_ddl
        if is_ddl:  # a log of DDL is executed in order
            await self.lag.downtime.end()
            await self.lag.execute_late_ddl(self.replicas.names)
        await self.lag.starting(statement)
        if is_ddl:
            await self.faults.distributing(statement, with_inner_settings(parsed))

    async def distribute(self, statement: Statement, task: str, hosts: Sequence[str]) -> None:
        """Let the hosts execute a task of the DDL queue one after the other, the initiator first.

        Any replica of a shard may execute an ALTER or OPTIMIZE for all (DDLWorker.cpp). Under the fault `lag`, one
        that lags does, except with `initiator_executes`.
        """
        self._watch(statement)
        prompt = sorted(hosts, key=lambda each: each != statement.replica)
        if (
            statement.kind is Kind.CHANGE
            and self._has_lag
            and (not statement.is_logged_ddl or len(self.replicas.topology.shards) > 1)
            and not self.conditions.lag.initiator_executes
            and self.lag.policy.is_visible
            and statement not in self.faults.late
        ):
            prompt.reverse()
            self.history.has_remote_change = True
        if statement in self.faults.late:
            for name in [each for each in prompt if each != statement.replica]:
                prompt.remove(name)
                statement.is_distributed_ddl = True
                statement.servers.add(name)
                self.lag.defer(name, task)
        try:
            for name in prompt:
                await self.lag.ddl.execute(name, task, BLOCKED_SECONDS)
        finally:  # the initiator may have crashed
            for name in prompt:
                self.lag.ddl.release(name, task)

    async def executing(self, statement: Statement, server: str, command: Command) -> None:
        """Record a command that a server is about to execute, and report its reads and writes to the lag."""
        if isinstance(command, DescribeTable | ShowCreateTable) and statement.is_read:
            self._describing(statement, server, command)
        if isinstance(command, Question):
            return
        if _is_further_command(statement, server, command):
            await self.passed(statement, server, Point.BETWEEN_COMMITS, "", "")
        statement.last_command = command
        if isinstance(command, SyncDatabaseReplica):
            await self.lag.execute_late_ddl([server])
        if statement.kind in (Kind.CHANGE, Kind.SYSTEM):
            self._watch(statement)
        _record_command(statement, server, command)
        effects = effects_of(command, self.replicas.host(server).server)
        statement.uses_keeper |= isinstance(command, SyncReplica) or any(effects.writes.values())
        if not isinstance(command, FlushDistributed | SwitchDistributedSends):
            for name in tables_named(command):
                self.overtaking(statement, name)
        for name, table in effects.reads.items():
            for reader in self.lag.replicas_of(server, table) if is_detach(command) else [server]:
                await self.lag.reading(statement, (reader, table), name, reaches_program=reader == server)
        await self._writing(statement, server, command, effects)
        statement.reads.update(effects.subquery_reads)
        statement.has_subquery |= bool(effects.subquery_reads)

    async def passed(self, statement: Statement, server: str, point: Point, table: str, zookeeper_path: str) -> None:
        """Report a fault point within a change of stored rows."""
        statement.points[point, zookeeper_path] += 1
        await self.faults.passed(statement, server, point, table, zookeeper_path)

    def _describing(self, statement: Statement, server: str, command: DescribeTable | ShowCreateTable) -> None:
        with suppress(ClickHouseError):  # only a table with parts has a queue
            described = self.replicas.host(server).server.table(command.database, command.table).state
            statement.reads_catalog = True
            self.lag.check_columns(statement, (server, identity(described)), described.full_name)

    async def _writing(self, statement: Statement, server: str, command: Command, effects: Effects) -> None:
        """Report the writes of a command to the lag."""

        def holders(table: str) -> Sequence[str]:
            return self.lag.replicas_of(server, table) if effects.writes[table] else [server]

        for table, is_replicated in effects.writes.items():
            if effects.subquery_reads:
                await self.lag.mutating_by_subquery(statement, table, effects.subquery_reads)
            await self.lag.writing(statement, table, holders(table))
            if is_replicated and isinstance(command, Mutate):
                self.lag.mutating(statement, table)
        if effects.subquery_reads and not self.lag.policy.is_visible:
            for table in effects.writes:  # before the next statement changes the sources
                for name in holders(table):
                    await self.lag.awaiting(statement, (name, table))

    def overtaking(self, statement: Statement, table: str) -> None:
        """Mark a statement that uses a table while rows of earlier inserts are queued for it."""
        writers = (self.history.statement_of(each) for each in self.lag.sends.waiting_for(table))
        if earlier := [each for each in writers if each is not statement]:
            statement.stale[table] = statement.unsent[table] = earlier

    async def inspecting(
        self, statement: Statement, server: str, system_table: str, columns: Sequence[str] = ()
    ) -> None:
        statement.inspects |= {system_table} & REPLICATION_TABLES
        statement.counts_part_checks |= system_table == "replicas" and "parts_to_check" in columns
        if system_table.endswith("_log"):
            statement.read_logs += (system_table,)
        counts_rows = system_table == "parts" or (system_table == "tables" and "total_rows" in columns)
        statement.reads_catalog |= counts_rows or system_table == "columns"
        if not self.lag.policy.is_visible:
            await self.lag.catch_up([server])
            return
        for table in self.replicas.host(server).server.stored_tables():
            if counts_rows:
                await self.lag.reading(statement, (server, identity(table)), table.full_name)
            elif system_table == "columns":
                self.lag.check_columns(statement, (server, identity(table)), table.full_name)

    async def awaiting(self, statement: Statement, awaited: Copy) -> None:
        """Tell the lag that a statement waits for a replica, and start that replica if it is down.

        `awaited` has the path of a replica in place of that of its table.
        """
        self._watch(statement)
        copy = self._running_copy(awaited[1])
        if copy is None or self.lag.downtime.blocks(*copy):
            await self.lag.downtime.end()
            copy = self._running_copy(awaited[1])
        await self.lag.awaiting(statement, copy or awaited)

    def _running_copy(self, replica_path: str) -> Copy | None:
        for name, host in self.replicas.running.items():
            for table in host.server.stored_tables():
                if isinstance(table, TableState) and table.znodes.root == replica_path:
                    return name, table.znodes.table.root
        return None

    async def ended(self, statement: Statement, error: ClickHouseError | None) -> None:
        if watch := self._watches.pop(statement, None):
            watch.cancel()
        if isinstance(error, OnlyDeclared):
            self.refused(statement, error)
        if error is not None and not statement.error:  # the client of a late request already has its error
            statement.error = error_name(error)
            is_injected = statement.fault and not FAULTS[statement.fault].changes_result
            statement.refusal = "" if isinstance(error, ConnectionDropped) or is_injected else error.message
        self.faults.ended(statement)
        await self.lag.ended(statement)
        if self.conditions.lag.mutated_part and self.lag.policy.is_visible:
            await self.lag.mutate_partly(statement, self.conditions.lag.mutated_part)
        statement.ended = time.monotonic()
        self.history.add_step(statement, statement.replica, PROGRAM, statement.outcome, "response")
        if not self.lag.policy.is_visible:
            await self.lag.sends.flush()

    def refused(self, statement: Statement, error: OnlyDeclared) -> None:
        """Record that the model has refused a statement.

        The run has no verdict, even if the program ignores the error: on ClickHouse, it would have gone on.
        """
        why = f"The model refused {statement.label}: {error.message}."
        remedy = "Verify without that statement, or on a real server with --against http://localhost:8123."
        self.refused_use = self.refused_use or Cause("refused-statement", why, remedy)

    def _watch(self, statement: Statement) -> None:
        """Call when a statement can begin to wait for replication. Other slow statements must not end the lag."""
        if statement in self.faults.clients and statement not in self._watches:
            self._watches[statement] = asyncio.create_task(self._release_if_blocked(statement))

    async def _release_if_blocked(self, statement: Statement) -> None:
        await asyncio.sleep(BLOCKED_SECONDS)
        if not self.faults.delays_response(statement):
            await self.lag.unblock(statement)

    # --- inserts -------------------------------------------------------------------------------------------------

    async def inserting(
        self, statement: Statement | None, replica: str, table: str, options: InsertOptions, block: pa.Table
    ) -> Attempt:
        attempt = Attempt(len(self.history.attempts) + 1, replica, table, options, block)
        if statement is None:
            return attempt
        if self.faults.hits:
            await self._trim_windows(replica)
        if not self.conditions.servers.deduplicates:
            attempt.options = replace(
                options,
                deduplicate_insert=DeduplicateInsert.DISABLE,
                deduplicate_insert_select=DeduplicateInsertSelect.DISABLE,
            )
        if self.conditions.servers.flushes_at_once and options.async_insert and options.wait_for_async_insert:
            attempt.options = replace(
                attempt.options,
                async_insert_busy_timeout_min_ms=min(1, options.async_insert_busy_timeout_min_ms),
                async_insert_busy_timeout_max_ms=min(1, options.async_insert_busy_timeout_max_ms),
            )
        attempt.statement, attempt.number = statement.number, len(self.history.attempts) + 1
        self.history.attempts.append(attempt)
        statement.attempts.append(attempt)
        text = f"{counted(block.num_rows, 'row')} for {table}"
        if attempt.token:
            SEEN.deduplication_tokens.add(attempt.token)
            text += f", token {attempt.token}"
        self.history.add_step(statement, PROGRAM, replica, text, insert=attempt)
        self.faults.inserting(statement, attempt)
        return attempt

    async def _trim_windows(self, replica: str) -> None:
        """Evict the block ids that are beyond the size of a table's window.

        The cleanup thread can run at any time, so no retry may rely on an id beyond the window's size.
        """
        host = self.replicas.running.get(replica)
        if not host:
            return
        for table in host.server.stored_tables():
            if isinstance(table, TableState):
                sizes = [window_of(kind, table.structure.settings)[0] for kind in HashKind]
                if any(0 < size < self._commits[table.znodes.table.root] for size in sizes):
                    self.history.trimmed.add(table.full_name)
                    with suppress(ClickHouseError, CoordinationError):
                        await DeduplicationWindows(table, table.writable_session()).forget_outside()

    def placed(self, attempts: Sequence[Attempt], sharding: Sharding) -> np.ndarray:
        if not attempts or len(sharding.choices) < 2:
            return sharding.shards
        if sharding.is_random:
            for attempt in attempts:
                attempt.random_key = sharding.table
        fault = self.faults.armed_for(attempts[0])
        is_split = fault is not None and fault.needs_shards
        hits = len(self.faults.hits)
        return self.placement.shards(attempts[0], sharding, hits, is_armed=fault is not None, is_split=is_split)

    async def reached(
        self, attempts: Sequence[Attempt], server: str, point: Point, table: str, zookeeper_path: str
    ) -> None:
        """There are several attempts if they are flushed together. `server` may be that of another shard."""
        recorded = [(each, statement) for each in attempts if (statement := self.statement_of(each))]
        if not recorded:
            return
        first, statement = recorded[0]
        previous, self._last_points[first, server] = self._last_points.get((first, server)), point
        for attempt, _ in recorded:
            attempt.points[point, zookeeper_path] += 1
            attempt.last_point = point
        if point is Point.AFTER_COMMIT:
            self._commits[zookeeper_path] += len(recorded)
        if zookeeper_path and point in _COORDINATOR_STEPS:
            self.history.add_step(
                statement, server, COORDINATOR, f"{_COORDINATOR_STEPS[point]} in {table}", insert=first
            )
        await self.faults.reached(recorded, server, point, table, zookeeper_path)
        others = self._before(server, zookeeper_path)
        if zookeeper_path and point is Point.BEFORE_COMMIT:
            self.lag.check_columns(statement, (server, zookeeper_path), table)
            await self.lag.writing(statement, zookeeper_path, others)
        elif point is Point.BEFORE_QUORUM:
            self._watch(statement)
            size = quorum_size(first.options.insert_quorum) or (len(others) + 1) // 2 + 1
            if previous is Point.AFTER_COMMIT:
                size -= 1  # the inserting replica counts, unless the block is a duplicate of a part that it may lack
            running = [name for name in (*others, server) if name not in self.replicas.kept_down]
            if previous is Point.AFTER_COMMIT and len(running) <= size:
                await self.lag.downtime.end()
                running = [*others, server]
            for name in running[:size]:
                await self.lag.awaiting(statement, (name, zookeeper_path))

    def _before(self, replica: str, table: str) -> list[str]:
        """Return the other replicas. The one that the load balancer would choose next comes last."""
        names = self.lag.replicas_of(replica, table)
        return [names[names.index(replica) - distance] for distance in range(1, len(names))]


def _populates_atomically(parsed: Parsed) -> bool:
    """Return True for a POPULATE that waits for the running inserts of its server, as ClickHouse 26.11 does."""
    trees = [step.tree for step in parsed.steps if isinstance(step, DerivedCreate)]
    if not any(tree.get("is_populate") and not tree.get("replace_view") for tree in trees):
        return False
    is_on = parsed.context.is_on("materialized_views_populate_atomically", default=True)
    return is_on and not is_before(parsed.context.profile.release, ATOMIC_POPULATE)


def _is_further_command(statement: Statement, server: str, command: Command) -> bool:
    """Return True before the second or a later command of an ALTER, each of which has its own commit."""
    is_own = server == statement.replica and not (statement.facts.is_on_cluster or statement.is_logged_ddl)
    is_second = isinstance(command, _Commit) and any(isinstance(earlier, _Commit) for earlier in statement.commands)
    return is_own and is_second and statement.kind is Kind.CHANGE


def _record_command(statement: Statement, server: str, command: Command) -> None:
    if isinstance(command, ReloadDictionaries):
        statement.reloads.add((f"{command.database}.{command.table}" if command.table else "", server))
    if server == statement.replica or (statement.kind is Kind.CHANGE and not statement.commands):
        statement.commands.append(command)
    statement.is_distributed_ddl |= server != statement.replica
