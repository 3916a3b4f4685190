"""Make an engine hold what a query needs, and keep it so until the query ends.

An engine has one object under each name. A query leases its names with the versions that it needs, so queries share
a name only if they need the same version. A query that needs another version waits briefly, and then runs in an
overflow engine: the lease may belong to a client that is reading slowly, or to the waiting thread itself.
"""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass, field, replace

from clickhouse_sim.sql.query.mirror.held_parts import HeldParts
from clickhouse_sim.sql.query.mirror.objects import ABSENT, Demand, Mirrored, Part
from clickhouse_sim.sql.query.mirror.part_folders import attaching, batches
from clickhouse_sim.sql.text.references import TableName
from replica.api.errors import ClickHouseError, TooManySimultaneousQueries
from replica.definition.sql_engine.configuration import WITH_TABLES
from replica.definition.sql_engine.connection import ChildConnection
from replica.definition.sql_engine.engine import ENGINE, SqlEngine
from replica.definition.sql_engine.port import Connection
from replica.definition.sql_engine.process import EngineProcess
from replica.definition.sql_engine.rows import ANY_TYPE, insert_blocks
from replica.protocol.quoting import backquote

Objects = Mapping[TableName, Mirrored]
"""In the order of creation. A database has an empty table name."""

DEFAULT = TableName("default", "")
"""The database that an engine always has, because sessions start in it."""

MAX_ENGINES = 4
MAX_NAMES = 256
IDLE_QUERIES = 10_000  # not a time, which would make simulations depend on the machine

_PATIENCE_SECONDS = 0.5  # about the time that another engine takes to start
_KEPT_MEMORY_BYTES = 2**24  # of one table that is not on disk
_FEW_PARTS = 4  # so many small parts are loaded in the time that it takes to prune them
_LOADING = (
    f"{WITH_TABLES}; SET {ANY_TYPE}, max_threads = 1, insert_allow_materialized_columns = 1, optimize_on_insert = 0, "
    "allow_suspicious_primary_key = 1, check_table_dependencies = 0, max_table_size_to_drop = 0, async_insert = 0, "
    "materialize_statistics_on_insert = 0, lightweight_deletes_sync = 1, max_partition_size_to_drop = 0"
)


def share_a_file(one: TableName, other: TableName) -> bool:
    """Return whether an engine cannot hold both names: it stores each definition in a file of that name."""
    first, second = (one.table, other.table) if one.database == other.database else (one.database, other.database)
    return first != second and first.lower() == second.lower() and ENGINE.start().ignores_case


@dataclass
class _Slot:
    """One name. `held` is the key of what the engine has, and `leased` the key that the `users` need.

    `demand` covers those of all users, and changes only when there are none. It has no filters.
    """

    held: str = ABSENT.key
    kind: str = ""
    leased: str = ""
    demand: Demand = field(default_factory=Demand)
    users: list[int] = field(default_factory=list)  # their threads
    used_at: int = 0  # the number of the query
    memory_bytes: int = 0
    disk_bytes: int = 0
    parts: HeldParts = field(default_factory=HeldParts)
    lock: threading.Lock = field(default_factory=threading.Lock)  # never held during a call to a replica

    def can_share(self, wanted: Mirrored) -> bool:
        own, demand = self.demand, wanted.demand
        return self.leased == wanted.key and demand.columns <= own.columns and demand.needs_names <= own.needs_names

    def lease(self, wanted: Mirrored) -> None:
        if not self.users:
            # Columns stay while their parts do, so that queries for different ones do not replace each other's.
            kept = self.demand.columns if self.parts.has_narrowed_part_of(wanted) else frozenset()
            self.leased = wanted.key
            self.demand = replace(wanted.demand, columns=wanted.demand.columns | kept, filters=None)
        self.users.append(threading.get_ident())

    def holds(self, wanted: Mirrored) -> bool:
        return self.held == wanted.key and (not wanted.parts or self.parts.serves(self.demand))


class _Mirror:
    """The objects of one engine process. `slots` are in order of last use, and are guarded by `Mirrors`."""

    def __init__(self, process: EngineProcess) -> None:
        self.process = process
        self.slots: dict[TableName, _Slot] = {}

    def blockers(self, objects: Objects) -> list[int]:
        slots = ((self.slots.get(name), wanted) for name, wanted in objects.items())
        return [user for slot, wanted in slots if slot and not slot.can_share(wanted) for user in slot.users]

    def lease(self, objects: Objects, query: int) -> dict[TableName, _Slot]:
        for name in reversed(list(objects)):  # so that a database is evicted after its tables
            slot = self.slots[name] = self.slots.pop(name) if name in self.slots else _Slot()
            slot.used_at = query
            slot.lease(objects[name])
        return {name: self.slots[name] for name in objects}

    def evictable(self, expired: int) -> TableName | None:
        """Return the next name to evict. One whose last query is before `expired` is idle."""
        size = sum(slot.memory_bytes + slot.disk_bytes for slot in self.slots.values())
        is_full = len(self.slots) > MAX_NAMES or size > self.process.limits.mirror_bytes
        for name, slot in self.slots.items():
            if slot.users or not (is_full or slot.used_at < expired or slot.memory_bytes > _KEPT_MEMORY_BYTES):
                continue
            if name.table or not any(each.table and each.database == name.database for each in self.slots):
                return name
        return None

    def load(self, name: TableName, slot: _Slot, wanted: Mirrored, check: Callable[[], None]) -> None:
        """Make the engine hold `wanted` under a leased name."""
        with closing(ChildConnection(self.process, _LOADING)) as connection:
            try:
                _write_parts(connection, slot, wanted, check)
                with slot.lock:
                    _replace(connection, name, slot, wanted)
                    if wanted is ABSENT:
                        slot.parts.remove_folders(connection)
            finally:
                with slot.lock:
                    slot.disk_bytes = slot.parts.disk_bytes


def _write_parts(connection: Connection, slot: _Slot, wanted: Mirrored, check: Callable[[], None]) -> None:
    """Write the parts that the query may read and that have no folder yet."""
    if not wanted.parts:
        return
    with slot.lock:
        missing = slot.parts.missing(connection, wanted, slot.demand)
    if wanted.demand.filters and not slot.demand.needs_names and _are_costly(missing):
        pruned = set(wanted.parts.prune(wanted.demand.filters()))
        missing = [part for part in missing if part.name.partition_id not in pruned]
    for batch in batches(missing):
        check()
        rows = wanted.parts.read(batch, wanted.columns_of(batch[0], slot.demand))
        with slot.lock:
            slot.parts.write(connection, wanted, slot.demand, batch, rows)


def _are_costly(parts: Sequence[Part]) -> bool:
    return len(parts) > _FEW_PARTS or any(part.is_narrowed for part in parts)


def _replace(connection: Connection, name: TableName, slot: _Slot, wanted: Mirrored) -> None:
    if slot.holds(wanted):
        return
    quoted = ".".join(map(backquote, filter(None, (name.database, name.table))))
    if wanted.parts and slot.parts.update(connection, quoted, wanted, slot.demand):
        slot.held = wanted.key
        return
    slot.parts.forget_table()
    statements = [f"DROP {slot.kind} IF EXISTS {quoted}"] if slot.kind else []
    if wanted.parts or wanted.kind == "MATERIALIZED VIEW":  # CREATE would check its SELECT
        statements += [slot.parts.attach_statement(connection, quoted, wanted, slot.demand)]
    elif wanted.kind:
        condition = "" if name.table else "IF NOT EXISTS"
        statements += [f"CREATE {wanted.kind} {condition} {quoted} {wanted.definition}"]
    if wanted.filled_from:
        columns = ", ".join(map(backquote, wanted.schema.names))
        statements += [f"INSERT INTO {quoted} ({columns}) SELECT {columns} FROM {wanted.filled_from}"]
    # After a failure, the engine may have the old object, a part of the new one, or nothing.
    kind = wanted.kind if wanted.kind in ("", "DATABASE", "DICTIONARY") else "TABLE"
    if slot.kind and slot.kind != kind:
        slot.held = ""
        connection.query(statements.pop(0))
    slot.held, slot.kind, slot.memory_bytes = "", kind, wanted.memory_bytes
    if statements:
        with attaching(wanted):
            connection.query("; ".join(statements))
    if wanted.rows is not None:
        insert_blocks(connection, quoted, [wanted.rows], wanted.schema)
    elif wanted.native:
        connection.load(
            f"INSERT INTO {quoted} ({', '.join(map(backquote, wanted.schema.names))})", "Native", [wanted.native]
        )
    if wanted.parts:
        slot.parts.note_attached(wanted, slot.demand)
    slot.held = wanted.key


class Mirrors:
    """The mirrors of this process: one in its engine, and one in each overflow engine. Thread-safe."""

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        """Call in the child of a fork."""
        self._changed = threading.Condition()
        self._mirrors: dict[SqlEngine, _Mirror] = {}
        self._lanes: set[int] = set()
        self._queries = 0

    def stop_engines(self) -> None:
        """Stop the engines that hold a mirror. No query may be running."""
        with self._changed:
            while self._mirrors:
                self._mirrors.popitem()[0].stop()

    @contextmanager
    def lane(self) -> Iterator[int]:
        """Yield the lowest number that no running query has. It names the query's private databases."""
        with self._changed:
            number = min(set(range(len(self._lanes) + 1)) - self._lanes)
            self._lanes.add(number)
        try:
            yield number
        finally:
            self._lanes.discard(number)

    @contextmanager
    def holding(self, objects: Objects, check: Callable[[], None]) -> Iterator[EngineProcess]:
        """Yield an engine that holds the objects. `check` is called now and then, and may raise to cancel.

        Raises the errors of the engine and of `Parts.read`, and TooManySimultaneousQueries.
        """
        mirror, objects, slots = self._lease(objects, check)
        thread = threading.get_ident()
        try:
            for name, wanted in objects.items():
                if not slots[name].holds(wanted):
                    mirror.load(name, slots[name], wanted, check)
            yield mirror.process
        finally:
            with self._changed:
                for slot in slots.values():
                    slot.users.remove(thread)
                self._changed.notify_all()
            self._evict(mirror)

    def _lease(self, wanted: Objects, check: Callable[[], None]) -> tuple[_Mirror, Objects, dict[TableName, _Slot]]:
        started = waited = 0.0
        with self._changed:
            self._queries += 1
            while True:
                self._forget_stopped()
                objects = {**dict.fromkeys(self._namesakes(wanted), ABSENT), **wanted}
                blockers = [(mirror, mirror.blockers(objects)) for mirror in self._mirrors.values()]
                if free := [mirror for mirror, users in blockers if not users]:
                    return free[0], objects, free[0].lease(objects, self._queries)
                is_stuck = all(threading.get_ident() in users for _, users in blockers)
                if len(self._mirrors) < MAX_ENGINES and (is_stuck or waited > _PATIENCE_SECONDS):
                    engine = SqlEngine(ENGINE.limits)
                    self._mirrors[engine] = _Mirror(engine.start())
                elif waited > ENGINE.limits.seconds:
                    raise TooManySimultaneousQueries(
                        f"Running queries use {MAX_ENGINES} earlier states of the tables that this query reads. "
                        "Read their results to the end or cancel them, and try again"
                    )
                else:
                    check()
                    started = started or time.monotonic()
                    self._changed.wait(_PATIENCE_SECONDS / 5)
                    waited = time.monotonic() - started

    def _namesakes(self, wanted: Objects) -> list[TableName]:
        """Return the names that must be dropped to make room for the wanted ones, tables before databases."""
        held = [name for mirror in self._mirrors.values() if mirror.process.ignores_case for name in mirror.slots]
        needed = [name for name, each in wanted.items() if each is not ABSENT]
        found = [name for name in held if name != DEFAULT and any(share_a_file(name, each) for each in needed)]
        return sorted(found, key=lambda name: not name.table)

    def _forget_stopped(self) -> None:
        """A new process has an empty mirror. An overflow engine stops when it has been idle."""
        process, expired = ENGINE.start(), self._queries - IDLE_QUERIES // 10
        if ENGINE not in self._mirrors or self._mirrors[ENGINE].process is not process:
            self._mirrors[ENGINE] = _Mirror(process)
        for engine, mirror in list(self._mirrors.items())[1:]:
            slots = mirror.slots.values()
            is_idle = slots and all(not slot.users and slot.used_at < expired for slot in slots)
            if is_idle or not mirror.process.is_running:
                del self._mirrors[engine]
                engine.stop()

    def _evict(self, mirror: _Mirror) -> None:
        while mirror.process.is_running:
            with self._changed:
                if (name := mirror.evictable(self._queries - IDLE_QUERIES)) is None:
                    return
                slot = mirror.slots[name]
                slot.leased = ""  # no query can share this lease
                slot.users.append(0)
            try:
                if name != DEFAULT:
                    mirror.load(name, slot, ABSENT, lambda: None)
                slot.held = ABSENT.key
            except ClickHouseError:
                return  # the engine may still hold it, so the slot stays
            finally:
                with self._changed:
                    slot.users.remove(0)
                    if slot.held == ABSENT.key:
                        del mirror.slots[name]
                    self._changed.notify_all()


MIRRORS = Mirrors()
os.register_at_fork(after_in_child=MIRRORS.reset)
