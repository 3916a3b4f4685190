"""Run one cell: an operation, the write that is faulted, the fault, and the replica that gets the retry.

A cell advances on events. The proxy ends a session or an outage on time only if a statement waits for that.
"""

import collections
import itertools
from concurrent.futures import ThreadPoolExecutor, wait
from dataclasses import dataclass, replace

from benchmarks.processes import NotMeasured
from tests.conformance.clickhouse_26.faults.clusters import holds_within
from tests.conformance.clickhouse_26.faults.operations import OPERATIONS
from tests.conformance.clickhouse_26.faults.proxy import Fault
from tests.conformance.clickhouse_26.faults.writes import Point

# The writes of a statement itself. An operation may have several of a kind, and each is a point.
_OWN_KINDS = {"partition", "lock", "commit", "entry", "mutation", "ids"}
# These writes change nothing that a retry on another replica could meet, so only r1 gets the retry.
_BOOKKEEPING = {"partition", "unlock", "version", "pull", "done", "pointer", "times"}
_TRACES = 4  # runs without faults: r1 does not make a write if r2 is faster
_ATTEMPTS = 4  # of a cell whose write did not come, for the same reason
_WRITE_SECONDS = 5  # for a write that follows the statement's answer
_HOLD_SECONDS = 3  # a statement that is silent for so long may be waiting for the next session
_PATIENCE_SECONDS = 6  # and after so long, for the end of the old session or of the outage
_INTERRUPT_SECONDS = 20  # for a time limit or KILL QUERY to take effect
_COLUMNS = "* EXCEPT p"
_DATABASES = map("cell{}".format, itertools.count())


@dataclass(frozen=True, order=True)
class Cell:
    operation: str
    point: str
    fault: Fault
    retry: str  # "same": on r1, after its recovery. "other": on r2, while a kill or an outage lasts.

    @classmethod
    def parse(cls, name):
        operation, point, fault, retry = name.split("/")
        return cls(operation, point, Fault(fault), retry)

    def __str__(self):
        return f"{self.operation}/{self.point}/{self.fault}/{self.retry}"


@dataclass(frozen=True)
class Baseline:
    """An operation without faults. Rows are `{table: [row, ...]}`, and equal on all replicas."""

    points: list
    before: dict
    after: dict
    repeated: dict  # after the statement has run twice


@dataclass(frozen=True)
class Outcome:
    """What a client sees. Errors are those of `Answer`, and rows are `{replica: {table: [row, ...]}}`."""

    error: int | str
    at_once: dict  # on the replica that ran the statement, unless it is down. The other one's fetch would race.
    recovered: dict | None  # after the recovery and before the retry; None if the retry came first
    retry_error: int | str
    final: dict
    later: dict | None = None  # after ClickHouse's delayed check of parts; None if nothing was left to resolve
    stuck: tuple = ()  # the replicas that stay read-only or do not finish their queue
    fired: bool = True

    @property
    def is_unresolved(self):
        return bool(self.stuck) or self.final["r1"] != self.final["r2"]


def cells_of(operation, points):
    for point, fault in itertools.product(points, Fault):
        if OPERATIONS[operation].is_cancelled and not fault.starts_outage:
            continue  # the insert would end before KILL QUERY arrives
        yield Cell(operation, point, fault, "same")
        if Point.parse(point).kind not in _BOOKKEEPING:
            yield Cell(operation, point, fault, "other")


def baseline(cluster, name):
    """Run an operation without faults, and find its points."""
    traces = []
    for _ in range(_TRACES):
        run = Run(cluster, OPERATIONS[name])
        before = run.rows()["r1"]
        after, points = run.without_faults()
        repeated, _ = run.without_faults()
        run.drop()
        traces.append(points)
    firsts = [point for points in traces for point in points if point.occurrence == 1]
    constant = [point for point in traces[0] if all(point in points for points in traces)]
    return Baseline([str(point) for point in dict.fromkeys(constant + firsts)], before, after, repeated)


def run_cell(cluster, cell):
    """Return the outcome, and the run, which the caller drops."""
    for attempt in range(1, _ATTEMPTS + 1):
        run = Run(cluster, OPERATIONS[cell.operation])
        outcome = run.under_fault(cell)
        if outcome.fired or attempt == _ATTEMPTS:
            return outcome, run
        run.drop()
    raise AssertionError("unreachable")


class Run:
    """An operation's tables in a new database, with its setup done."""

    def __init__(self, cluster, operation):
        self._cluster, self._operation = cluster, operation
        self._r1, self._proxy = cluster.r1, cluster.r1.proxy
        self._target = cluster.r1 if operation.replica == "r1" else cluster.r2
        self.database = next(_DATABASES)
        self.path = f"/faults/{self.database}/"
        cluster.create(self.database, operation.schema.replace("{database}", self.database))
        for statement in operation.setup:
            if not statement.startswith("INSERT"):
                self._settle()
            self._r1.query(statement, database=self.database, async_insert=0)
        self._settle()

    def rows(self):
        return self._cluster.rows(self.database, self._operation.tables, _COLUMNS)

    def drop(self):
        self._cluster.drop(self.database)

    def without_faults(self):
        """Run the statement, and return the rows and the points that it passed."""
        self._proxy.writes.clear()
        self.send(self._target)
        self._settle()
        counts, points = collections.Counter(), []
        for write in filter(self._is_point, list(self._proxy.writes)):
            counts[write] += 1
            if counts[write] == 1 or write.kind in _OWN_KINDS:
                points.append(Point(write.table, write.kind, counts[write]))
        return self.rows()["r1"], points

    def under_fault(self, cell):
        with ThreadPoolExecutor() as threads:
            error, fired = self._first_attempt(cell, threads)
            at_once = {}
            if self._target.is_running:
                at_once[self._target.name] = self._target.rows(self.database, self._operation.tables, _COLUMNS)
            self._proxy.release_writes()
            if not cell.fault.kills and not cell.fault.starts_outage:  # or r1's return would race with what follows
                holds_within(_PATIENCE_SECONDS, self._r1.is_writable, self.database)
                self._proxy.deliver_late()
            recovered = None
            if cell.retry == "same":
                self.recover()
                recovered = self.rows()
            elif self._operation.uses_queue:  # or r2's queue would race with the retry
                self._cluster.r2.sync(self.database, self._operation.tables)
            retry = threads.submit(self.send, self._r1 if cell.retry == "same" else self._cluster.r2)
            if not wait([retry], _PATIENCE_SECONDS).done:
                self._proxy.expire_sessions()
            retry_error = retry.result()
        stuck = self.recover()
        return Outcome(error, at_once, recovered, retry_error, self.rows(), stuck=tuple(stuck), fired=fired)

    def with_later_rows(self, outcome):
        return replace(outcome, later=self.rows())

    def _first_attempt(self, cell, threads):
        """Return the statement's error, and whether the fault has fired."""
        operation, proxy = self._operation, self._proxy
        # Otherwise r1 might execute its queue in the next session before the rows are read.
        after_the_fault = (lambda: None) if operation.reconnects else proxy.hold_writes
        self._r1.arm(cell.point, cell.fault, under=self.path, heal_after=None, then=after_the_fault)
        attempt = threads.submit(self.send, self._target, query_id=self.database)
        while not attempt.done() and not proxy.fired.wait(0.05):
            pass
        fired = proxy.fired.wait(_WRITE_SECONDS)
        self._r1.disarm()
        if operation.is_cancelled:
            self._r1.ask(f"KILL QUERY WHERE query_id = '{self.database}' ASYNC")
        if not wait([attempt], _HOLD_SECONDS).done:
            proxy.release_writes()
        patience = _INTERRUPT_SECONDS if operation.is_interrupted else _PATIENCE_SECONDS
        if not wait([attempt], patience - _HOLD_SECONDS).done:
            proxy.heal()
            if not self._r1.is_running:  # a quorum insert on r2 waits for it
                self._r1.start()
        return attempt.result(), fired

    def send(self, replica, **parameters):
        settings = {"async_insert": 0, **self._operation.settings, **parameters}
        return replica.ask(self._operation.statement, database=self.database, **settings).error

    def recover(self):
        return self._cluster.recover(self.database, self._operation.tables)

    def _settle(self):
        """Wait for r1's last write. SYSTEM SYNC REPLICA can return before the last entry is removed."""
        queues = ", ".join(f"'{self.path}{table}/replicas/r1/queue'" for table in self._operation.tables)
        entries = f"SELECT count() FROM system.zookeeper WHERE path IN ({queues})"
        if self.recover() or not holds_within(_INTERRUPT_SECONDS, lambda: self._r1.query(entries) == "0"):
            raise NotMeasured(f"the replicas of {self.database} do not catch up without a fault")

    def _is_point(self, write):
        """The queue's writes for a new part are the points of `fetch`, where they cannot race with the answer."""
        if not write.table_path.startswith(self.path):
            return False
        if write.kind == "times":
            return self._target is not self._r1
        return self._operation.uses_queue or write.kind in _OWN_KINDS
