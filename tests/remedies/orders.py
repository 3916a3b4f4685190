"""A table of orders with any engine, a view that sums them, and the situations in which steps can change answers.

lagging      some replicas lack the newest inserts
diverged     two replicas each have an update that the other lacks
dropped      a replica has missed a DROP PARTITION
reloaded     it has also missed the inserts that filled the partition again
held_delete  merges are stopped to hold back a mistaken DELETE
"""

from __future__ import annotations

import asyncio

import pyarrow as pa

from clickhouse_sim.simulation.world.tape import Tape
from replica.api.commands import InsertOptions
from tests.remedies.deployment import Deployment
from tests.remedies.faults import switch
from tests.remedies.finals import ENGINES, FIRST_RECEIPT, History, Row

ORDERS, TOTALS, TO_TOTALS = ("default", "orders"), ("default", "totals"), ("default", "to_totals")
HELD_DELETE = "held_delete"
SITUATIONS = ("lagging", "diverged", "dropped", "reloaded", HELD_DELETE)
MISTAKE = f"id < {FIRST_RECEIPT}"
"""The condition of the held DELETE. It spares the receipts."""

_FAMILIES = {"plain": "", "replacing_version": "Replacing", "replacing_deleted": "Replacing"}
_TYPES = (pa.uint8(), pa.uint64(), pa.int64(), pa.uint64(), pa.int8(), pa.uint8())
_SCHEMA = pa.schema(pa.field(name, kind, nullable=False) for name, kind in zip(Row._fields, _TYPES, strict=True))
_VALUES = "amount Int64, version UInt64, sign Int8, is_deleted UInt8"
_MEASURES = (
    "amount SimpleAggregateFunction(sum, Int64), version SimpleAggregateFunction(max, UInt64), "
    "sign SimpleAggregateFunction(max, Int8), is_deleted SimpleAggregateFunction(max, UInt8)"
)
_ORDERS_PER_DAY = 3


def _engine(engine: str, table: str) -> str:
    family = _FAMILIES.get(engine, engine.title().replace("_", ""))
    arguments = filter(None, (f"'/clickhouse/tables/{{shard}}/{table}'", "'{replica}'", ENGINES[engine]))
    return f"ENGINE = Replicated{family}MergeTree({', '.join(arguments)}) PARTITION BY day ORDER BY id"


class Orders:
    """The application. `server` gets the newest writes, and `peer` is another replica of its shard."""

    def __init__(self, cluster: Deployment, tape: Tape, engine: str, situation: str) -> None:
        self.situation = situation
        self.server = tape.choose("server", cluster.replicas)
        self._shard = cluster.shard(self.server)
        self.peer = tape.choose("peer", [name for name in self._shard if name != self.server])
        self._cluster, self._tape, self._engine = cluster, tape, engine
        self._current: dict[int, Row] = {}
        self._stopped: list[tuple[str, list[str]]] = []

    async def create(self) -> None:
        """Create the tables on every server, and fill two partitions on one shard."""
        cluster, tape = self._cluster, self._tape
        columns = "day UInt8, id UInt64, " + (_MEASURES if self._engine == "aggregating" else _VALUES)
        statements = (
            f"CREATE TABLE orders ({columns}) {_engine(self._engine, 'orders')}",
            f"CREATE TABLE totals (day UInt8, id UInt64, amount Int64) {_engine('summing', 'totals')}",
            "CREATE MATERIALIZED VIEW to_totals TO totals AS "
            "SELECT day, id, sum(amount) AS amount FROM orders GROUP BY day, id",
        )
        for server in cluster.replicas:
            await cluster.sql(server, "; ".join(statements))
        cluster.others += [ORDERS, TOTALS, TO_TOTALS]
        cluster.histories |= {ORDERS: History(self._engine), TOTALS: History("summing")}
        for day in tape.choose("days", ((0, 1), (0, 0, 1, 1), (0, 1, 0, 1))):
            await self.write(tape.choose("server", self._shard), day)
        if tape.choose("an earlier reload", (False, False, True)):
            await self.drop(1)
            await self.write(self.server, 1)
        await self._maybe_merge()

    async def write(self, server: str, day: int) -> None:
        """Insert a new state of each order of a day, in the way that the engine expects."""
        histories = self._cluster.histories
        version = len(histories[ORDERS].inserts) + 1
        rows = []
        for key in range(day * _ORDERS_PER_DAY, (day + 1) * _ORDERS_PER_DAY):
            earlier = self._current.get(key)
            if earlier and self._engine.endswith("collapsing"):
                rows.append(earlier._replace(sign=-1))
            is_deleted = self._engine == "replacing_deleted" and (key + version) % _ORDERS_PER_DAY == 0
            self._current[key] = Row(day, key, 10 * version + key, version, is_deleted=int(is_deleted))
            rows.append(self._current[key])
        receipt = FIRST_RECEIPT + version
        rows.append(Row(day, receipt, 1, version))
        block = pa.Table.from_pylist([row._asdict() for row in rows], _SCHEMA)
        outcome = await self._cluster.client("client").insert(server, ORDERS[1], InsertOptions(), block)
        if failure := outcome.failure():
            raise RuntimeError(f"an insert into a writable table failed: {failure}")
        histories[ORDERS].inserts[receipt] = rows
        histories[TOTALS].inserts[receipt] = [Row(row.day, row.id, row.amount) for row in rows]
        await asyncio.sleep(5)  # so that the parts differ in their times

    async def drop(self, day: int) -> None:
        """The view keeps its sums."""
        await self._cluster.sql(self.server, f"ALTER TABLE orders DROP PARTITION {day}")
        history = self._cluster.histories[ORDERS]
        history.dropped |= {receipt for receipt, rows in history.inserts.items() if rows[0].day == day}
        self._current = {key: row for key, row in self._current.items() if row.day != day}
        await asyncio.sleep(5)

    async def let_replicas_differ(self) -> None:
        """Bring about any situation but the held DELETE. Replication stays stopped until `resume`."""
        tape, day = self._tape, self._tape.choose("day", (0, 1))
        behind = tape.choose("behind", ([self.peer], [name for name in self._shard if name != self.server]))
        match self.situation:
            case "lagging":
                await self._stop("FETCHES", behind)
                await self.write(self.server, day)
            case "diverged":
                await self._stop("FETCHES", self._shard)
                await self.write(self.peer, day)
                for later in tape.choose("later days", ([day], [day, 1 - day], [day, day], [1 - day])):
                    await self.write(self.server, later)
            case "dropped" | "reloaded":
                await self._stop("REPLICATION QUEUES", behind)
                await self.drop(day)
                if self.situation == "reloaded":
                    await self.write(self.server, day)
            case _:
                return
        await self._maybe_merge()

    async def hold_delete(self) -> None:
        """Do nothing in other situations, or if a fault has left no replica that accepts the DELETE."""
        if self.situation != HELD_DELETE:
            return
        await self._stop("MERGES", self._shard)
        for server in (name for name in self._shard if name in self._cluster.world.running):
            if await self._cluster.succeeds(server, f"ALTER TABLE orders DELETE WHERE {MISTAKE}"):
                return
        await self.resume()

    async def resume(self) -> None:
        for action, servers in self._stopped:
            await switch(self._cluster, "START", action, servers)
        self._stopped.clear()

    async def _stop(self, action: str, servers: list[str]) -> None:
        for table in (ORDERS, TOTALS):
            self._stopped.append((f"{action} {table[1]}", servers))
            await switch(self._cluster, "STOP", *self._stopped[-1])

    async def _maybe_merge(self) -> None:
        if self._tape.choose("merges", (False, True)):
            await self._cluster.optimize(self.server, ORDERS)
        await asyncio.sleep(10)
