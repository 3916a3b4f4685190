"""Verify a program without a cluster or a process. Its runs are constructed from tables in memory.

A program is a coroutine function that takes a `Session`. Everything else is real: the plan, the firing of faults, the
variants, the judge and the reports.
"""

import asyncio
import time
from collections import Counter
from types import SimpleNamespace

import pyarrow as pa

from clickhouse_sim.faults.catalog import FAULTS, Effect, Kind
from clickhouse_sim.sql.execute.request import Client
from clickhouse_sim.verify import verification
from clickhouse_sim.verify.history.attempts import Attempt
from clickhouse_sim.verify.history.observation import Exit, Observation
from clickhouse_sim.verify.history.statements import History, error_name
from clickhouse_sim.verify.history.tables import Contents, Roles, Tables
from clickhouse_sim.verify.injection.firing import Firing
from clickhouse_sim.verify.injection.lag import LagPolicy
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.search import baseline
from clickhouse_sim.verify.statements.description import facts_of
from replica.api.commands import BlockOutcome, InsertOptions, InsertStatus, PartOutcome
from replica.api.errors import ClickHouseError, UnknownStatusOfInsert
from replica.api.fault_points import Point
from replica.protocol.topology import Topology

TOPOLOGY = Topology.one_shard(["r1"])


class Killed(BaseException):
    pass


class ClientTimeout(ClickHouseError):
    code = -1


class _Firing(Firing):
    async def _fire(self, fault, server, table):
        raise UnknownStatusOfInsert("injected") if fault.effect is Effect.LOSE_SESSION else fault.raised(table)

    async def _tables(self, server):
        return []


class _Request(Client):
    is_http = True

    def __init__(self):
        self.response = asyncio.get_running_loop().create_future()

    def has_left(self):
        return self.response.done()

    def cut_off(self, error):
        self.response.set_exception(error)


class Session:
    """One run. Its methods raise ClickHouseError, and `files` survive a restart. A program may set `times_out`."""

    def __init__(self, options, conditions, places):
        self.times_out, self._deduplicates = False, conditions.servers.deduplicates
        self.history, self.files = History(conditions.statements.vocabulary), {}
        self.rows, self._ids, self._requests, self._is_killed = {}, set(), [], False
        balancer = SimpleNamespace(primary="r1", topology=TOPOLOGY, running=["r1"])
        self._faults = _Firing(
            options, conditions, self.history, balancer, LagPolicy(conditions.lag.staleness, options), places, self
        )

    def on_fault(self, injection):
        self._is_killed = injection.fault.ends_program

    async def insert(self, table, ids, token=""):
        async def store(statement):
            block, options = pa.table({"id": ids}), InsertOptions(insert_deduplication_token=token)
            attempt = Attempt(
                len(self.history.attempts) + 1, "r1", f"default.{table}", options, block, statement.number
            )
            self.history.attempts.append(attempt)
            statement.attempts.append(attempt)
            self._faults.inserting(statement, attempt)

            async def reach(point, path=""):
                attempt.points[point, path] += 1
                await self._faults.reached([(attempt, statement)], "r1", point, attempt.table, path)

            await reach(Point.INSERT_RECEIVED)
            await reach(Point.BEFORE_WRITE)
            await reach(Point.BEFORE_COMMIT, table)
            block_id = f"{table} {token or ids}"
            is_duplicate = self._deduplicates and block_id in self._ids
            status = InsertStatus.DUPLICATE if is_duplicate else InsertStatus.STORED
            attempt.outcome = BlockOutcome(
                0, len(ids), (PartOutcome("all", status, len(ids), block_id=block_id),), ""
            )
            if status is InsertStatus.STORED:
                self._ids.add(block_id)
                self.rows.setdefault(table, []).extend(ids)
                await reach(Point.AFTER_COMMIT, table)
            await reach(Point.BEFORE_RESPONSE)

        sql = f"INSERT INTO `{table}` SETTINGS insert_deduplication_token = '{token}' VALUES"
        await self._send(sql, Kind.INSERT, store)

    async def select(self, table):
        async def read(statement):
            statement.reads.add(f"default.{table}")
            return list(self.rows.get(table, ()))

        return await self._send(f"SELECT id FROM `{table}`", Kind.READ, read)

    async def describe(self, table):
        await self._send(f"DESCRIBE TABLE `{table}`", Kind.READ, lambda statement: asyncio.sleep(0))

    async def version(self):
        await self._send("SELECT version()", Kind.READ, lambda statement: asyncio.sleep(0))

    async def truncate(self, table):
        async def empty(statement):
            self.rows[table] = []
            self._ids = {block_id for block_id in self._ids if not block_id.startswith(f"{table} ")}

        await self._send(f"TRUNCATE TABLE `{table}`", Kind.CHANGE, empty)

    async def define(self, sql, change):
        """Send DDL. `change` applies it to `rows`."""

        async def execute(statement):
            change(self.rows)

        await self._send(sql, Kind.DDL, execute)

    async def _send(self, sql, kind, execute):
        await self._faults.requests.execute_released()
        request, statement = _Request(), self.history.add("r1", sql)
        statement.kind, statement.facts, statement.is_http = kind, facts_of(sql), True
        self._requests.append(asyncio.create_task(self._serve(statement, request, execute)))
        try:
            if self.times_out:  # only a fault keeps a request waiting
                asyncio.get_running_loop().call_later(0.001, self._time_out, statement, request)
            return await request.response
        finally:
            if self._is_killed:
                self._is_killed = False
                raise Killed

    def _time_out(self, statement, request):
        if statement.fault and FAULTS[statement.fault].effect is Effect.DELAY and not request.has_left():
            request.cut_off(ClientTimeout("timed out"))

    async def _serve(self, statement, request, execute):
        faults = self._faults
        faults.clients[statement] = request
        faults.received(statement)
        try:
            await faults.before(statement)
            await faults.started(statement)
            result = await execute(statement)
            await faults.executed(statement)
            if not request.has_left():
                request.response.set_result(result)
        except ClickHouseError as error:
            statement.error = statement.error or error_name(error)
            if not request.has_left():
                request.cut_off(error)
        for attempt in statement.attempts:
            attempt.error = statement.error
        faults.ended(statement)
        statement.ended = time.monotonic()

    async def run(self, program, restart):
        history = self.history
        while True:
            try:
                await program(self)
                status = 0
                break
            except ClickHouseError:
                history.add_exit()
                if restart is False:
                    status = 1
                    break
            except Killed:
                pass
            history.restarts += 1
        self._faults.end()
        await asyncio.gather(*self._requests)
        return Exit(status, restarts=history.restarts, has_used_state=bool(self.files))


def _contents(table, ids):
    """A table named `latest…` is a Replacing table, in which the ids 10 to 19 are versions of one row, and so on."""
    stored = Contents(("id",), {"r1": Counter((str(row),) for row in ids)}, Roles())
    if not table.startswith("latest"):
        return stored
    latest = {row // 10: (str(row),) for row in ids}
    return Contents(("id",), {"r1": Counter(latest.values())}, Roles(), stored)


def verified(monkeypatch, program, **options):
    """Return the report, and every run with faults. Only `--delay`, `--jobs` and `--cold` have other defaults."""
    runs = []

    def observe(backend, options, conditions, first=None, places=None, check=None, launcher=None):
        session = Session(options, conditions, places)
        exit = asyncio.run(session.run(program, options.restart))
        contents = {f"default.{table}": _contents(table, rows) for table, rows in session.rows.items()}
        seen = Observation(TOPOLOGY, session.history, exit, Tables(contents, {}), conditions=conditions)
        if conditions.schedule:
            runs.append(seen)
        return seen

    backend = SimpleNamespace(version=lambda: "26.1", close=lambda: None)
    monkeypatch.setattr(verification, "ModelBackend", lambda options, schema, authority: backend)
    monkeypatch.setattr(verification, "Authority", lambda folder: None)  # its keys take longer than all runs
    monkeypatch.setattr(verification, "observe", observe)
    monkeypatch.setattr(baseline, "observe", observe)
    monkeypatch.setattr(History, "rest_of_second", lambda self: 0.0)
    monkeypatch.setattr(Options, "hang_seconds", 0.0)
    monkeypatch.setattr(History, "pauses", lambda self: {})
    return verification.verify(
        Options(("program",), **{"delay": 0.001, "jobs": 1, "cold": True, **options}), ""
    ), runs
