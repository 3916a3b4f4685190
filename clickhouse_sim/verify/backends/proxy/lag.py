"""Keep replicas and mutations behind until the program waits for them, by stopping the queues of owned tables."""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import wait
from functools import partial

from clickhouse_sim.faults.catalog import Kind
from clickhouse_sim.sql.query.mirror.definitions import quoted
from clickhouse_sim.sql.text.references import TableName
from clickhouse_sim.verify.backends.proxy.catalog import Table
from clickhouse_sim.verify.backends.proxy.ownership.ledger import Ledger
from clickhouse_sim.verify.backends.proxy.waits import (
    has_one_leader,
    is_leader,
    is_lightweight,
    moves_partition,
    mutates_rows,
    waits_of,
)
from clickhouse_sim.verify.history.conditions import Staleness
from clickhouse_sim.verify.history.statements import Statement
from clickhouse_sim.verify.injection.lag import LagPolicy, Poll, alters_among
from clickhouse_sim.verify.reading.connection import QUERY_SECONDS, in_thread
from clickhouse_sim.verify.statements.description import Description
from replica.api.errors import TimeoutExceeded, Unfinished

_POLL_SECONDS = 0.02

_Copy = tuple[str, str]
"""A server, and a table's ZooKeeper path or name."""


class Lag:
    """One thread at a time may use this."""

    def __init__(self, ledgers: Sequence[Ledger], policy: LagPolicy) -> None:
        self._ledgers = {ledger.server.name: ledger for ledger in ledgers}
        self.policy = policy
        self._missing: dict[_Copy, list[Statement]] = {}
        self._stopped: set[_Copy] = set()
        self._needed: dict[Statement, list[Table]] = {}  # what each running statement waits for
        self._mutated: set[str] = set()
        self._mutations: set[Statement] = set()
        self._heavyweight: set[Statement] = set()  # SYNC REPLICA … LIGHTWEIGHT does not wait for these
        self._unassigned: set[Statement] = set()  # mutations that may not be in the log: nothing has waited for them

    def reading(self, statement: Statement, described: Description, tables: Sequence[Table]) -> None:
        """Mark a stale read, unless the replica must be current or the program has been polling it."""
        if not self.policy.is_visible:
            self.catch_up(None if statement.inspects else self._copies_on(statement.replica))
            self.catch_up(self.replicas_of(tables) if statement.has_subquery or statement.is_distributed_ddl else ())
            return
        if poll := self.policy.due_poll(statement):
            self.catch_up(None if poll.is_in_vain else self._awaited(poll, statement.replica))
        if TableName("system", "parts") in described.sources:
            tables = self._copies_on(statement.replica)
        for table in self.replicas_of(tables) if statement.has_subquery else tables:
            if missing := self._missing.get(_copy(table)):
                statement.stale[str(table.name)] = list(missing)

    def _awaited(self, poll: Poll, server: str) -> Iterator[Table]:
        for name in self._ledgers if poll.last.facts.is_on_cluster else [server]:
            tables = {str(table.name): table for table in self._copies_on(name)}
            mutating = [
                key for key, table in tables.items() if self._mutations & {*self._missing.get(_copy(table), ())}
            ]
            yield from (tables[key] for key in poll.awaited(tables, mutating))

    def writing(self, statement: Statement, described: Description, tables: Sequence[Table]) -> None:
        """Call before any statement that changes these tables or waits for them."""
        self._needed.setdefault(statement, [])
        if described.kind is Kind.DDL:  # a table without a path is known by its name
            self.catch_up(table for table in tables if not table.path)
        if described.tree.get("query_type") == "SYNC_REPLICA":
            for table in self.replicas_of(tables) if described.cluster else tables:
                self._syncing(statement, described, table)
        if not (described.kind in (Kind.INSERT, Kind.CHANGE) or described.fills_table):
            return
        for table in tables:
            if table.has_parts:
                self._changing(statement, described, table)

    def _syncing(self, statement: Statement, sync: Description, table: Table) -> None:
        """Release what a SYSTEM SYNC REPLICA waits for.

        A queue runs whole or not at all. If SYNC REPLICA needs only some of its writes, later reads are gaps.
        """
        mode, missing = sync.tree.get("sync_replica_mode"), self._missing.get(_copy(table), [])
        if mode == "PULL":
            return
        awaited = missing
        if mode == "LIGHTWEIGHT":
            awaited = [write for write in missing if write not in self._heavyweight]
        if sources := sync.tree.get("src_replicas"):
            others = {copy.server.name for copy in self.replicas_of([table]) if copy.replica not in sources}
            awaited = [write for write in awaited if write.is_distributed_ddl or write.replica not in others]
        if missing and not awaited:
            return
        self._needed[statement].append(table)
        # The servers choose the replica that logs a statement with ON CLUSTER.
        if awaited != missing or (sources and any(write.is_distributed_ddl for write in missing)):
            self._release_for(statement, [table])
        else:
            self.catch_up([table], with_mutations=False)
            statement.released |= self._unassigned.intersection(self._missing.get(_copy(table), ()))

    def _changing(self, statement: Statement, described: Description, table: Table) -> None:
        """Let the replicas that a write waits for catch up, and hold back the others."""
        replicas = self.replicas_of([table])
        waits = waits_of(described, replicas)
        if described.kind is Kind.INSERT:
            self._check_columns(statement, table)
        self._needed[statement] += waits.awaited
        if waits.is_optional:
            self._release_for(statement, waits.awaited)
            for replica in waits.awaited:  # so that every run merges the same parts
                self._sync(replica, with_mutations=not self.policy.is_visible)
        else:
            if table in waits.awaited and moves_partition(described):  # it would have moved what the copy has so far
                statement.released.update(statement.stale.get(str(table.name), ()))
            self.catch_up(waits.awaited)
        for replica in waits.lagging:
            self._hold(replica, statement)
        if waits.is_for_any:
            statement.released.add(statement)
            for replica in replicas:
                self._missing.setdefault(_copy(replica), []).append(statement)
        if described.type in ("Alter", "Delete", "Update"):
            self._mutated.add(_copy(table)[1])
        if not is_lightweight(described):
            self._heavyweight.add(statement)
        if mutates_rows(described):
            self._mutations.add(statement)
            if not waits.awaited:
                self._unassigned.add(statement)

    def _check_columns(self, insert: Statement, table: Table) -> None:
        """Mark an insert into a copy that lacks an ALTER. An old release executes ALTERs outside the queue."""
        if not table.server.is_legacy and (alters := alters_among(self._missing.get(_copy(table), ()))):
            insert.stale.setdefault(str(table.name), alters)

    def waiting(self, statement: Statement) -> None:
        """Start the queues that a running statement needs, since a concurrent write may have stopped them."""
        needed = set(map(_copy, self._needed[statement]))
        self.release(table for table in self.copies() if _copy(table) in needed)
        self.wake_up()

    def unblock(self, statement: Statement, written: Sequence[Table]) -> None:
        """Start every queue that a slow statement could be waiting for."""
        is_known = written and all(table.has_parts for table in written) and not statement.is_distributed_ddl
        tables = self.replicas_of(written) if is_known else self.copies()
        self._release_for(statement, [table for table in tables if _copy(table) in self._stopped])

    def _release_for(self, statement: Statement, tables: Sequence[Table]) -> None:
        """Let these copies execute their queues, because a statement needs some of their entries.

        The writes stay recorded as missing, so that a later read of these copies becomes a gap.
        """
        statement.released.update(*(self._missing.get(_copy(table), ()) for table in tables))
        self.release(tables)

    def ended(self, statement: Statement) -> None:
        self._needed.pop(statement, None)
        if statement.kind & Kind.WRITE and not statement.error:
            self.policy.note_progress()
        existing = set(map(_copy, self.copies()))
        self._missing = {copy: writes for copy, writes in self._missing.items() if copy in existing}
        self._stopped &= existing

    def replicas_of(self, tables: Iterable[Table]) -> list[Table]:
        """Return these tables with their other replicas.

        Each table comes before its other replicas, and the load balancer's next choice comes last.
        """
        found = []
        for table in tables:
            others = [other for other in self.copies() if table.path and other.path == table.path] or [table]
            at = next((at for at, other in enumerate(others) if other.server is table.server), 0)
            found += [others[at - distance] for distance in range(len(others))]
        return found

    def release(self, tables: Iterable[Table] | None = None) -> None:
        """Let these copies, or all, execute their queues."""
        for table in self.copies() if tables is None else tables:
            if _copy(table) in self._stopped:
                _switch("START", table)
                self._stopped.remove(_copy(table))

    def catch_up(self, tables: Iterable[Table] | None = None, *, with_mutations: bool = True) -> None:
        """Wait until these copies, or all, have executed the writes so far."""
        behind = [table for table in (self.copies() if tables is None else tables) if _copy(table) in self._missing]
        self.release(behind)
        for table in behind:
            self._sync(table, with_mutations=with_mutations)
            # The effect of a running statement may not be in the log yet.
            writes = self._missing.pop(_copy(table), [])
            if with_mutations:
                self._unassigned -= {write for write in writes if write.ended}
            if rest := [write for write in writes if write.ended is None or write in self._unassigned]:
                self._missing[_copy(table)] = rest

    def settle(self) -> None:
        """Wait for everything, also for what no statement has announced. Raises ClickHouseError."""
        self.release()
        for table in self.copies():
            if failure := self._sync(table, with_mutations=True):
                raise Unfinished(f"A mutation of {table.name} fails: {failure}")
        self._missing.clear()

    def _hold(self, table: Table, statement: Statement) -> None:
        copy = _copy(table)
        if self.policy.must_catch_up(len(self._missing.get(copy, ()))):
            self.catch_up([table])
        if self.policy.staleness is not Staleness.NONE and copy not in self._stopped:
            self._stop(table)
        self._missing.setdefault(copy, []).append(statement)

    def _stop(self, table: Table) -> None:
        self._stopped.add(_copy(table))
        _switch("STOP", table)

    def _sync(self, table: Table, *, with_mutations: bool) -> str:
        """Return the error of a mutation that fails."""
        if table.path:
            synced = in_thread(partial(table.server.query, f"SYSTEM SYNC REPLICA {quoted(table.name)}"))
            while not wait([synced], _POLL_SECONDS).done:
                self._ledgers[table.server.name].wake_up()
            synced.result()
        if not (with_mutations and _copy(table)[1] in self._mutated):
            return ""
        stopped = [replica for replica in self.replicas_of([table]) if _copy(replica) in self._stopped]
        failure = self._await_mutations(table)
        for leader in (replica for replica in stopped if _copy(replica) not in self._stopped):
            self._stop(leader)
            for write in self._missing[_copy(leader)]:
                if write.ended:
                    write.released.add(write)
        return failure

    def _await_mutations(self, table: Table) -> str:
        server, deadline = table.server, time.monotonic() + QUERY_SECONDS
        columns = "parts_to_do = 0, ''" if server.is_legacy else "is_done, latest_fail_reason"
        while time.monotonic() < deadline:
            recorded = server.children(f"{table.path}/mutations") if table.path else []
            rows = server.rows(f"SELECT mutation_id, {columns} FROM system.mutations WHERE {table.condition}")
            failures = [failure for _, is_done, failure in rows if is_done == "0"]
            if any(failures) or not (failures or set(recorded) - {row[0] for row in rows}):
                return max(failures, default="")
            if has_one_leader(table):  # only the leader assigns mutations, and only to the parts that it has
                self.release(filter(is_leader, self.replicas_of([table])))
            self.wake_up()
            time.sleep(_POLL_SECONDS)
        raise TimeoutExceeded(f"The mutations of {table.name} did not finish within {QUERY_SECONDS:g} s")

    def wake_up(self) -> None:
        for ledger in self._ledgers.values():
            ledger.wake_up()

    def _copies_on(self, server: str) -> list[Table]:
        return list(self._ledgers[server].tables.values())

    def copies(self) -> list[Table]:
        return [table for server in self._ledgers for table in self._copies_on(server)]


def _copy(table: Table) -> _Copy:
    return table.server.name, table.path or str(table.name)


def _switch(action: str, table: Table) -> None:
    table.server.query(f"SYSTEM {action} {'REPLICATION QUEUES' if table.path else 'MERGES'} {quoted(table.name)}")
