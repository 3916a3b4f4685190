"""Two chsim replica processes, on ZooKeeper or the built-in coordinator."""

from __future__ import annotations

import contextlib
import uuid
from pathlib import Path
from types import TracebackType

from benchmarks.blocks import COLUMNS, ORDER_BY, PARTITION_BY, Block
from benchmarks.clickhouse_server import HttpConnection
from benchmarks.our_services import OurService
from benchmarks.processes import NotMeasured
from benchmarks.zookeeper import ZooKeeper, packets_received
from clickhouse_sim.client.flight import EndpointClient
from clickhouse_sim.sql.execute.results import run_on_each
from replica.api.commands import ColumnDefinition, CreateTable, InsertStatus
from replica.api.rows import Scan

# Nor are there any in the ClickHouse beside: what is measured is inserts and fetches.
_NO_MERGES = {"max_bytes_to_merge_at_max_space_in_pool": "1", "max_bytes_to_merge_at_min_space_in_pool": "1"}
_NAMES = ("r1", "r2")


class OurPair:
    """The pair on a ZooKeeper, or on our coordinator when there is none."""

    def __init__(
        self, folder: Path, zookeeper: ZooKeeper | None, *, fsync: bool = True, module: str = "clickhouse_sim"
    ) -> None:
        """`module` is the main module of the replicas."""
        self._module = module
        self.name = "our coordinator" if zookeeper is None else f"ZooKeeper {zookeeper.version}"
        self.name += ", fsync" if fsync else ", no fsync"
        self._folder = folder
        self._fsync = fsync
        self._service = "" if zookeeper is None else zookeeper.address
        self._coordinator: OurService | None = None
        self._running: list[OurService | None] = [None, None]

    @property
    def pids(self) -> dict[str, int]:
        """What runs, by name: for a profiler."""
        named = {"coordinator": self._coordinator, **dict(zip(_NAMES, self._running, strict=True))}
        return {name: process.pid for name, process in named.items() if process is not None}

    def __enter__(self) -> OurPair:
        try:
            if not self._service:
                self._coordinator = OurService.coordinator(self._folder / "coordinator")
                self._service = self._coordinator.address()
            for replica in range(len(_NAMES)):
                self.start(replica)
            self._create()
        except BaseException:
            self.__exit__(None, None, None)
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        for replica in range(len(_NAMES)):
            self.stop(replica)
        if self._coordinator is not None:
            self._coordinator.stop()

    def connect(self, replica: int) -> FlightConnection:
        return FlightConnection(self._endpoint(_NAMES[replica]))

    def http_port(self, replica: int) -> int:
        return int(self._endpoint(_NAMES[replica], "http").rpartition(":")[2])

    def native_port(self, replica: int) -> int:
        return int(self._endpoint(_NAMES[replica], "native").rpartition(":")[2])

    def rows(self, replica: int) -> int:
        with EndpointClient(self._endpoint(_NAMES[replica])) as client:
            return len(client.scan(Scan("default", "t", [])))

    def query(self, replica: int, sql: str) -> str:
        with contextlib.closing(HttpConnection(self.http_port(replica))) as connection:
            return connection.query(sql)

    def stop(self, replica: int) -> None:
        process = self._running[replica]
        if process is not None:
            process.stop()

    def start(self, replica: int) -> None:
        name = _NAMES[replica]
        self._running[replica] = OurService(
            self._folder / name,
            "replica",
            "serve",
            "--name",
            name,
            "--zookeeper",
            self._service,
            "--session-timeout",
            "30",
            module=self._module,
        )

    def requests(self) -> int:
        return packets_received(self._service)

    def _endpoint(self, member: str, kind: str = "endpoint") -> str:
        service = self._running[_NAMES.index(member)]
        assert service is not None
        return service.address(kind)

    def _create(self) -> None:
        statement = CreateTable(
            database="default",
            table="t",
            columns=tuple(ColumnDefinition(name, kind) for name, kind in COLUMNS),
            zookeeper_path=f"/bench/{self._folder.name}/t",
            replica_name="{replica}",
            partition_by=PARTITION_BY,
            order_by=ORDER_BY,
            settings={"fsync_after_insert": str(int(self._fsync)), **_NO_MERGES},
            uuid=str(uuid.uuid4()),
        )
        with contextlib.ExitStack() as stack:
            clients = {name: stack.enter_context(EndpointClient(self._endpoint(name))) for name in _NAMES}
            for creation in run_on_each(statement, clients):
                if creation.error is not None:
                    raise NotMeasured(f"cannot create the table on {creation.replica}: {creation.error}")


class FlightConnection:
    """A connection that is kept from one INSERT to the next."""

    def __init__(self, address: str) -> None:
        self._client = EndpointClient(address)

    def prepare(self, block: Block) -> None:
        assert block.arrow is not None

    def insert(self, block: Block) -> None:
        with self._client.insert("default", "t", block.arrow.schema) as insert:
            outcome = insert.send(block.arrow)
        if outcome.status is not InsertStatus.STORED:
            raise NotMeasured(f"the insert returned {outcome.status}: {outcome.parts}")

    def close(self) -> None:
        self._client.close()
