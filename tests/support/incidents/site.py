"""Where an incident happens: a simulated cluster or real servers, behind the same blocking methods."""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Iterable
from contextlib import ExitStack, suppress
from copy import deepcopy
from dataclasses import replace
from typing import Any, TypeVar

from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.diagnosis.remedies.steps import Action, Step, Type
from clickhouse_sim.inspector.diagnosis.waits.explanations import Question
from clickhouse_sim.inspector.sources.capture import Detail, capture
from clickhouse_sim.inspector.sources.snapshot import ServerReport, Snapshot
from clickhouse_sim.inspector.sources.system_tables import COLUMNS, server_report
from clickhouse_sim.simulation.model.standard_table import FOLDER
from clickhouse_sim.simulation.scenarios.sql import wait
from clickhouse_sim.simulation.world.clock import EPOCH
from clickhouse_sim.simulation.world.disk_image import DiskImage
from coordinator.api import NoNode, Session
from replica.api.commands import InsertStatus, ListTables
from replica.api.errors import ClickHouseError
from replica.api.rows import Scan
from replica.protocol.topology import Topology
from tests.support.cluster import ROOT, Cluster, definition, rows

T = TypeVar("T")


class Site(ABC):
    """Replicas r1, r2... with the table `default.t (k UInt64, v String)` at `ROOT`.

    A builder puts into `repairs` what undoes its fault, by the target of the REPAIR step. Each of `edits` changes
    every snapshot, for a reason that only ClickHouse gives. `stack` is closed when the incident is over.
    """

    is_real: bool
    is_old = False  # ClickHouse 18.16
    restored_in_two_rounds: tuple[str, ...] = ()  # the kinds whose remedy may continue as znodes-missing
    stuck_after: float
    patience: float
    retry_seconds: float

    def __init__(self) -> None:
        self.repairs: dict[str, Callable[[], object]] = {}
        self.edits: list[Callable[[Snapshot], object]] = []
        self.stack = ExitStack()
        self._removed = 0

    @property
    @abstractmethod
    def running(self) -> list[str]: ...

    @abstractmethod
    def start(self, replica: str) -> None:
        """Start a server unless it runs."""

    @abstractmethod
    def stop(self, replica: str) -> None: ...

    @abstractmethod
    def lose_volume(self, replica: str) -> None:
        """Start a stopped server with an empty disk."""

    @abstractmethod
    def sql(self, replica: str, text: str, **settings: int) -> list[tuple[Any, ...]]:
        """Run one statement on one replica. Real servers return strings."""

    @abstractmethod
    def folder(self, replica: str) -> Any:
        """Return the table's directory, as a `Path` or an `ImagePath`."""

    @abstractmethod
    def with_session(self, work: Callable[[Session], Awaitable[T]]) -> T: ...

    @abstractmethod
    def sleep(self, seconds: float) -> None: ...

    @abstractmethod
    def now(self) -> float: ...

    @abstractmethod
    def reports(self) -> list[ServerReport]: ...

    # --- building --------------------------------------------------------------------------------------------

    def create(self, *replicas: str, clauses: str = "", **settings: object) -> None:
        """Start the replicas, by default r1 and r2, and create the table on them."""
        listed = ", ".join(f"{name} = {value}" for name, value in settings.items())
        for name in replicas or ("r1", "r2"):
            self.start(name)
            engine = f"ReplicatedMergeTree('{ROOT}', '{name}') ORDER BY k {clauses}"
            if listed:
                engine += f" SETTINGS {listed}"
            self.sql(name, f"CREATE TABLE t (k UInt64, v String) ENGINE = {engine}")
        self.settle()

    def insert(self, replica: str, *keys: int, **settings: int) -> None:
        """Insert one part for each key. The first part of the table is all_0_0_0."""
        for key in keys:
            self.sql(replica, f"INSERT INTO t VALUES ({key}, 'v{key}')", **settings)

    def filled(self, *replicas: str, **settings: object) -> None:
        """Create the table with the rows 1 and 2 on every replica, in all_0_0_0 and all_1_1_0."""
        self.create(*replicas, **settings)
        self.insert("r1", 1, 2)
        self.settle()

    def optimize(self, replica: str = "r1") -> None:
        """Assign a merge of all parts, without waiting for it."""
        self.sql(replica, "OPTIMIZE TABLE t FINAL", replication_alter_partitions_sync=0)

    @abstractmethod
    def settle(self, *replicas: str) -> None:
        """Wait until the replicas, by default all that run, are writable and have executed the log."""

    def get_znode(self, path: str) -> bytes:
        """As in the other methods for znodes, a relative path starts at the table's."""
        return self.with_session(lambda session: session.get(_absolute(path)))[0]

    def children(self, path: str) -> list[str]:
        return sorted(self.with_session(lambda session: session.children(_absolute(path))))

    def set_znode(self, path: str, value: str | bytes = "") -> None:
        path, data = _absolute(path), value.encode() if isinstance(value, str) else value

        async def put(session: Session) -> None:
            await (session.set if await session.exists(path) else session.create)(path, data)

        self.with_session(put)

    def delete_znode(self, path: str) -> None:
        async def delete(session: Session, path: str) -> None:
            for name in await session.children(path):
                await delete(session, f"{path}/{name}")
            await session.delete(path)

        self.with_session(lambda session: delete(session, _absolute(path)))

    def remove_part(self, replica: str, part: str) -> None:
        self._removed += 1
        (self.folder(replica) / part).rename(self.folder(replica).parent.parent.parent / f"removed_{self._removed}")

    def copy_part(self, replica: str, part: str, name: str) -> None:
        _copy(self.folder(replica) / part, self.folder(replica) / name)

    def closed_port(self) -> int:
        """Return a port that refuses connections."""
        return 1

    def use_shards(self) -> None:
        """Make r1 and r2 two shards of the cluster `default`. Call it before they start."""
        raise NotImplementedError

    def keeper_backup(self) -> Callable[[], None]:
        """Return a function that ends all sessions and brings back the present znodes, without the ephemeral ones."""
        raise NotImplementedError

    def await_tables(self) -> None:
        """Give the tables of the running servers time to start, which they may fail to do."""
        self.sleep(20)

    # --- observing and curing --------------------------------------------------------------------------------

    @property
    def lasting_kinds(self) -> set[str]:
        """Return the findings that come from the site itself, so that no remedy ends them."""
        return set()

    def until(self, holds: Callable[[], T], what: str | Callable[[], str]) -> T:
        started = self.now()
        while not (result := holds()):
            waited = self.now() - started
            assert waited < self.patience, f"timed out: {what() if callable(what) else what}"
            self.sleep(min(max(0.05, waited / 2), self.patience / 20))
        return result

    def snapshot(self) -> Snapshot:
        snapshot = self.with_session(lambda session: capture(session, "", Detail.DIAGNOSIS))
        snapshot.time, snapshot.servers = self.now(), self.reports()
        for edit in self.edits:
            edit(snapshot)
        return snapshot

    def diagnosis(self) -> Diagnosis:
        return Diagnosis(self.snapshot(), self.stuck_after)

    def keys(self, replica: str) -> list[int]:
        """Reads every column, so that it fails if a part does not match the table's definition."""
        return [int(row[0]) for row in self.sql(replica, "SELECT * FROM t ORDER BY k")]

    def has_table(self, replica: str) -> bool:
        return ("t",) in self.sql(replica, "SHOW TABLES")

    def is_read_only(self, replica: str) -> bool:
        return bool(self.sql(replica, "SELECT 1 FROM system.replicas WHERE table = 't' AND is_readonly"))

    def name_of(self, host: str) -> str:
        """Return the replica that a step calls `host`."""
        return host

    def execute(self, steps: Iterable[Step]) -> None:
        for step in (replace(step, replica=self.name_of(step.replica)) for step in steps):
            match step.action:
                case Action.SQL:
                    self.sql(step.replica, step.value)
                case Action.START:
                    self.start(step.replica)
                case Action.STOP:
                    self.stop(step.replica)
                case Action.SET_ZNODE:
                    self.set_znode(step.target, step.value)
                case Action.DELETE_ZNODE:
                    self.delete_znode(step.target)
                case Action.REMOVE_PART:
                    self.remove_part(step.replica, step.target)
                case Action.REPAIR if step.type in (Type.RENAME_DETACHED, Type.RETURN_DETACHED):
                    own = self.folder(step.replica)
                    target = own / "detached" if step.type is Type.RENAME_DETACHED else own
                    (own / "detached" / step.name).rename(target / step.text)
                case Action.REPAIR if step.type is Type.COPY_DETACHED:
                    own = self.folder(step.replica)
                    side = own.parent.parent / "/".join(step.table)
                    _copy(own / "detached" / step.name, side / "detached" / step.text)
                case Action.REPAIR if step.type in (Type.PAUSE_INSERTS, Type.RESUME_INSERTS):
                    self.repairs.get(step.target, list)()
                case Action.REPAIR:
                    self.repairs[step.target]()
                case Action.WAIT:
                    self.repairs.pop("wait", list)()
                    self.until(lambda step=step: not self.is_read_only(step.replica), f"{step.replica} is writable")
                    self.until(
                        lambda step=step: (
                            not any(
                                each.entries and each.verdict == "waiting"
                                for each in self.diagnosis().explanations(Question(step.replica))
                            )
                        ),
                        f"{step.replica} catches up",
                    )
                case _:
                    raise AssertionError(f"cannot execute {step}")


class ModelSite(Site):
    """Use it in `in_greenlet`. `wait` runs any method of `cluster` from there."""

    is_real = False
    stuck_after = 5.0
    patience = 600.0
    retry_seconds = 70.0

    def __init__(self, cluster: Cluster) -> None:
        super().__init__()
        self.cluster = cluster
        self._known: set[str] = set()

    @property
    def running(self) -> list[str]:
        return self.cluster.world.running

    def start(self, replica: str) -> None:
        self._known.add(replica)
        if replica not in self.running:
            wait(self.cluster.start(replica))
            wait(self.cluster.server(replica)._share.sessions.live())

    def stop(self, replica: str) -> None:
        if replica in self.running:
            wait(self.cluster.stop(replica))

    def lose_volume(self, replica: str) -> None:
        self.cluster.world.images[replica] = DiskImage()
        self.start(replica)

    def sql(self, replica: str, text: str, **settings: int) -> list[tuple[Any, ...]]:
        assignments = "".join(f"SET {name} = {value}; " for name, value in settings.items())
        return wait(self.cluster.sql(assignments + text, replica))

    def folder(self, replica: str) -> Any:
        return self.cluster.folder / replica / FOLDER

    def with_session(self, work: Callable[[Session], Awaitable[T]]) -> T:
        return wait(work(wait(self.cluster.observer())))

    def sleep(self, seconds: float) -> None:
        wait(asyncio.sleep(seconds))

    def now(self) -> float:
        return EPOCH + self.cluster.world.now()

    def reports(self) -> list[ServerReport]:
        return [
            self._report(name) if name in self.running else ServerReport(name, is_down=True)
            for name in sorted(self._known)
        ]

    def keys(self, replica: str) -> list[int]:
        return wait(self.cluster.keys(replica))

    def has_table(self, replica: str) -> bool:
        return any(row["name"] == "t" for row in wait(self.cluster.server(replica).execute(ListTables())))

    def settle(self, *replicas: str) -> None:
        wait(self.cluster.settled(*replicas))

    def use_shards(self) -> None:
        self.cluster.topology = Topology.uniform(2, 1)

    def keeper_backup(self) -> Callable[[], None]:
        service = self.cluster.world.service
        tree, sessions = deepcopy(service.processor.tree), set(service.session_ids())

        def restore() -> None:
            service.processor.tree = tree
            for session in service.session_ids():
                service.expire(session)
            self.sleep(1)
            nodes = self.snapshot().nodes
            for path in [path for path, node in nodes.items() if node.stat.ephemeral_owner in sessions]:
                with suppress(NoNode):
                    self.delete_znode(path)

        return restore

    # The next two bypass the SQL parser, which would take a third of the tests' time.

    def create(self, *replicas: str, clauses: str = "", **settings: object) -> None:
        if clauses:
            return super().create(*replicas, clauses=clauses, **settings)
        table = definition(partition_by="", settings={name: str(value) for name, value in settings.items()})
        for name in replicas or ("r1", "r2"):
            self.start(name)
            wait(self.cluster.execute(name, table))
        return self.settle()

    def insert(self, replica: str, *keys: int, **settings: int) -> None:
        if settings:
            return super().insert(replica, *keys, **settings)
        for key in keys:
            block = rows(key).set_column(1, "v", [[f"v{key}"]])
            assert wait(self.cluster.replicas[replica].insert(block)).status is InsertStatus.STORED
        return None

    def _report(self, name: str) -> ServerReport:
        server = self.cluster.server(name)
        try:
            return server_report(
                name, {table: wait(server.scan(Scan("system", table))).to_pylist() for table in COLUMNS}
            )
        except ClickHouseError as error:
            return ServerReport(name, error=error.message)


def _copy(source: Any, target: Any) -> None:
    target.mkdir()
    for file in source.iterdir():
        (target / file.name).write_bytes(file.read_bytes())


def _absolute(path: str) -> str:
    return path if path.startswith("/") else f"{ROOT}/{path}"
