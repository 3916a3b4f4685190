"""Apply faults to the servers of the model. Runs on the cluster's event loop."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import replace

from clickhouse_sim.faults.catalog import FAULTS, Effect, Fault
from clickhouse_sim.sql.session.context import Context
from clickhouse_sim.sql.session.query_settings import amount
from clickhouse_sim.throwaway.replica_set import ReplicaSet
from clickhouse_sim.verify.backends.model.lag.lag import STOP_REPLICATION, Lag, identity
from clickhouse_sim.verify.history.attempts import Attempt
from clickhouse_sim.verify.history.conditions import BackendConditions
from clickhouse_sim.verify.history.places import Places
from clickhouse_sim.verify.history.schedule import Injection
from clickhouse_sim.verify.history.statements import History, Statement
from clickhouse_sim.verify.injection.firing import Firing
from clickhouse_sim.verify.injection.lag import BLOCKED_SECONDS
from clickhouse_sim.verify.injection.listener import Listener
from clickhouse_sim.verify.options import Options
from replica.api.commands import Action, OptimizeTable
from replica.api.errors import ClickHouseError, TimeoutExceeded
from replica.api.fault_points import Point


class Faults(Firing):
    def __init__(
        self,
        options: Options,
        conditions: BackendConditions,
        history: History,
        replicas: ReplicaSet,
        lag: Lag,
        places: Places | None,
        listener: Listener,
    ) -> None:
        super().__init__(options, conditions, history, replicas, lag.policy, places, listener)
        self._replicas = replicas
        self._lag = lag
        self._is_isolating = False
        self.late: set[Statement] = set()  # those that the other servers execute later
        if replicas.connections:
            replicas.connections.spreads, replicas.connections.preference = False, self._preference
        if any(injection.is_lag for injection in conditions.schedule):
            self._spread_connections()

    def _spread_connections(self) -> None:
        if self._replicas.connections:
            self._replicas.connections.spreads = self._conditions.balancer.fails_over

    def _preference(self, server: str) -> tuple[int, ...]:
        """Rank a server for a new connection.

        A new connection leaves the last statement's server for the one that lacks the most writes.
        """
        statements, before = self._history.statements, self._conditions.balancer.isolated
        if before is None and statements:
            return server != statements[-1].replica, self._lag.missing_on(server)
        if not (self._is_isolating and self._conditions.balancer.isolates_later):
            self._is_isolating = before is not None and _has_reached(statements, before)
        return (server == self._replicas.names[-1 if self._is_isolating else 0],)

    async def _fail_over(self, statement: Statement) -> None:
        if not self._replicas.connections:
            await super()._fail_over(statement)
        elif self._conditions.balancer.fails_over:
            self._replicas.connections.leave(statement.replica)

    def is_armed_for(self, statement: Statement) -> bool:
        return super().is_armed_for(statement) or statement in self.late

    async def distributing(self, statement: Statement, context: Context) -> None:
        statement.waits_for_all_hosts = amount(context.settings.get("distributed_ddl_task_timeout", "180")) < 0
        armed = self._armed.get(statement)
        if armed and armed.fault.effect is Effect.DELAY_DDL and not statement.waits_for_all_hosts:
            self.late.add(statement)
            await self._hit(armed, statement, None, "", is_error=_reports_timeout(context))

    def interrupts(self, statement: Statement) -> bool:
        """Return True if a fault ends the statement while it waits for its change, which then continues."""
        if statement.error:  # a late request
            return self._conditions.late.kills_requests or FAULTS[statement.fault].is_late_entry
        armed = self._armed.get(statement)
        return armed is not None and armed.fault.ends_query and not armed.fault.is_at_commit

    def may_fail_empty_insert(self, statement: Statement) -> bool:
        """Faults fire at the blocks of an insert, but an outage also fails one that has no rows."""
        return bool(self._outages or self._hang) and not (statement.attempts or statement.error)

    async def inserted_nothing(self, statement: Statement, table: str) -> None:
        for point in (Point.INSERT_RECEIVED, Point.BEFORE_WRITE):
            await self._continue_outage(statement, point, table, statement.replica)

    async def executed_in(self, statement: Statement, context: Context) -> None:
        if statement in self.late and _reports_timeout(context):
            raise TimeoutExceeded(
                "The distributed DDL task is not finished on the other hosts within distributed_ddl_task_timeout. "
                "They are going to execute it in the background (injected fault)"
            )
        await self.executed(statement)

    async def _hit(
        self,
        injection: Injection,
        statement: Statement,
        attempt: Attempt | None,
        table: str,
        *,
        server: str = "",
        is_error: bool = True,
    ) -> None:
        """Fire a fault, and keep its server from sending parts meanwhile if it is to stay down.

        No other replica may fetch the part while a fault that leaves it without a copy waits for the clock.
        """
        with ExitStack() as stack:
            if injection.fault.stays_down:
                sends_allowed = self._replicas.host(server).injector.sends_allowed
                sends_allowed.clear()
                stack.callback(sends_allowed.set)
            await super()._hit(injection, statement, attempt, table, server=server, is_error=is_error)

    async def _fire(self, fault: Fault, server: str, table: str) -> None:
        if fault.stays_down:
            self._lag.downtime.begin(self._replicas.host(server), table)
        if fault.effect is Effect.LOSE_POWER:
            await self._lag.sends.lose_unsynced(server)
        if fault.effect is Effect.MERGE_SOURCE:
            await _merge_parts(self._replicas, self._lag, self.hits[-1].statement.reads)
            fault = replace(fault, effect=Effect.FAIL)
        await self._replicas.host(server).injector.fire(fault, table, 0)

    async def _tables(self, server: str) -> Sequence[Mapping[str, str]]:
        return await self._replicas.tables(self._replicas.host(server))


def _has_reached(statements: Sequence[Statement], shapes: Sequence[str]) -> bool:
    """Return True if the run is where the one without faults was after these shapes. It may have polled more."""
    if not all(statement.shape == shape for statement, shape in zip(statements, shapes, strict=False)):
        return statements[-1].usual_number == len(shapes)
    extra = statements[len(shapes) :]
    return len(statements) >= len(shapes) and all(poll.inspects and poll.shape in shapes[-1:] for poll in extra)


def _reports_timeout(context: Context) -> bool:
    """Return whether ON CLUSTER fails if some hosts are late (DDLOnClusterQueryStatusSource.cpp)."""
    settings = context.effective_settings
    waits = amount(settings.get("distributed_ddl_task_timeout", "180")) > 0
    return waits and settings.get("distributed_ddl_output_mode", "throw") in (
        "throw",
        "none",
        "throw_only_active",
        "none_only_active",
    )


async def _merge_parts(replicas: ReplicaSet, lag: Lag, names: Collection[str]) -> None:
    """Merge each partition of these tables into one part now, as the background may at any time.

    A server on which the program has stopped merges or replication keeps its parts.
    """
    copies = [
        (host, table)
        for host in list(replicas.running.values())
        for table in host.server.stored_tables()
        if table.full_name in names
    ]
    for host, table in copies:
        await lag.catch_up_copy((host.name, identity(table)))
    for host, table in copies:
        if any(map(table.blockers.is_stopped, (Action.MERGES, *STOP_REPLICATION))):
            continue
        database, name = table.definition.database, table.definition.table
        for partition_id in list(table.store.active.partition_ids()):  # OPTIMIZE stops at the first that it skips
            command = OptimizeTable(
                database, name, partition_id=partition_id, final=True, skip_merged_partitions=True
            )
            with suppress(TimeoutError, ClickHouseError):  # what cannot merge keeps its parts in production too
                async with asyncio.timeout(BLOCKED_SECONDS):
                    await host.call(host.server.table(database, name).optimize(command))
