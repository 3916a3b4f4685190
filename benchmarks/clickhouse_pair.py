"""Two servers of the reference, ClickHouse 26.11, on loopback with separate directories.

Merges and the insert delay for too many parts are disabled.
"""

from __future__ import annotations

from contextlib import ExitStack
from pathlib import Path
from types import TracebackType

from benchmarks.blocks import COLUMNS, ORDER_BY, PARTITION_BY, Block
from benchmarks.clickhouse_server import HttpConnection
from benchmarks.our_services import OurService
from benchmarks.reference_server import ReferenceServer
from benchmarks.zookeeper import ZooKeeper, packets_received

_NAMES = ("r1", "r2")
_MERGE_TREE = {
    "max_bytes_to_merge_at_max_space_in_pool": 1,
    "parts_to_delay_insert": 1_000_000,
    "parts_to_throw_insert": 1_000_000,
}
_CREATE = (
    f"CREATE TABLE default.t ({', '.join(f'{name} {kind}' for name, kind in COLUMNS)}) "
    f"ENGINE = ReplicatedMergeTree('/bench/clickhouse/t', '{{replica}}') "
    f"PARTITION BY {PARTITION_BY} ORDER BY {ORDER_BY}"
)


class ClickHousePair:
    """The pair on a ZooKeeper, or on our coordinator when there is none. Entering it raises NotInstalled."""

    def __init__(self, folder: Path, zookeeper: ZooKeeper | None) -> None:
        self._folder = folder
        self._service = "" if zookeeper is None else zookeeper.address
        self._servers: list[ReferenceServer] = []
        self._running = ExitStack()
        self.name = "ClickHouse"

    def __enter__(self) -> ClickHousePair:
        with ExitStack() as stack:
            if not self._service:
                self._service = stack.enter_context(OurService.coordinator(self._folder / "coordinator")).address()
            for name in _NAMES:
                server = ReferenceServer(name, self._folder / name, self._service, _MERGE_TREE)
                stack.callback(server.stop)
                server.start()
                server.query(_CREATE)
                self._servers.append(server)
            self.name = f"ClickHouse {self._servers[0].query('SELECT version()')}"
            self._running = stack.pop_all()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._running.close()

    def connect(self, replica: int) -> InsertConnection:
        return InsertConnection(self._servers[replica].http_port)

    def http_port(self, replica: int) -> int:
        return self._servers[replica].http_port

    def rows(self, replica: int) -> int:
        return int(self._servers[replica].query("SELECT count() FROM default.t"))

    def stop(self, replica: int) -> None:
        # The reference can only crash. Detaching the table first ends its activity in the coordinator at once.
        self._servers[replica].query("DETACH TABLE default.t SYNC")
        self._servers[replica].stop()

    def start(self, replica: int) -> None:
        self._servers[replica].start()

    def requests(self) -> int:
        return packets_received(self._service)


class InsertConnection(HttpConnection):
    """A connection for synchronous inserts. An asynchronous one would mostly measure the queue's timeout."""

    def __init__(self, port: int, format: str = "RowBinary") -> None:
        super().__init__(port)
        self._format = format

    def prepare(self, block: Block) -> None:
        assert self._body(block)

    def insert(self, block: Block) -> None:
        self.query(f"INSERT INTO default.t FORMAT {self._format}", self._body(block), {"async_insert": 0})

    def _body(self, block: Block) -> bytes:
        return block.row_binary if self._format == "RowBinary" else block.tab_separated
