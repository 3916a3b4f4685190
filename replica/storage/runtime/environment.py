"""The ports through which a replica does I/O, bundled as one `Environment`.

Code in `replica/` never checks whether a port is real or simulated. The real adapters are in
`replica/storage/parts/disk.py`, `replica/storage/transfer/`, `replica/storage/runtime/workers.py` and
`replica/storage/runtime/clock.py`; the simulated ones in `clickhouse_sim/simulation/`.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol, TypeVar

import pyarrow as pa

from coordinator.api import Coordinator
from replica.api.commands import BlockOutcome, Command
from replica.api.errors import NetworkError
from replica.api.rows import InsertBlock, Scan
from replica.storage.runtime.fault_points import FaultPoints

if TYPE_CHECKING:  # the CLI's Flight client imports this module and needs no column types
    from replica.schema.table import TableSchema

T = TypeVar("T")

Links = Sequence[tuple[str, str]]
"""Hard links to create: the name of each, and the path of the existing file."""


class Disk(Protocol):
    """Files below the server's own root. Paths are relative, `/`-separated, and stay below the root.

    Nothing is durable before `fsync` (content of a file) and `fsync_folder` (names in a folder) have returned, or an
    operation that was asked to sync as well.
    Raises FileNotFoundError, FileExistsError and OSError as the operating system would.
    """

    async def make_folder(self, path: str) -> None:
        """Create the folder and its missing ancestors; one that exists is fine."""
        ...

    async def write(self, path: str, data: bytes) -> None:
        """Create or replace a file whole; its folder must exist."""
        ...

    async def write_folder(
        self, path: str, files: Sequence[tuple[str, bytes]], fsync: bool, links: Links = ()
    ) -> None:
        """Create the folder with these files, name and content, and `links`, in place of whatever has its name.

        Where it would lie must exist. With `fsync` all that is in it is durable, its own name is not. A crash may
        leave some of it, an error leaves nothing.
        """
        ...

    async def append(self, path: str, data: bytes) -> None:
        """Add to the end of a file that is there. A crash may leave the first bytes of it only."""
        ...

    async def read(self, path: str) -> bytes: ...

    async def read_folder(self, path: str) -> dict[str, bytes]:
        """Every file in a folder below the root, by name, sorted; IsADirectoryError when a folder is in it."""
        ...

    async def list(self, path: str) -> list[str]:
        """Names in a folder, sorted."""
        ...

    async def exists(self, path: str) -> bool: ...

    async def modified(self, folder: str) -> float:
        """Return when a name in the folder last changed, in Unix seconds. Moving the folder keeps this time."""
        ...

    async def rename(self, source: str, target: str, fsync: bool = False) -> None:
        """Move a file or folder, durably if asked.

        A file replaces a file; a folder refuses an existing target (FileExistsError).
        """
        ...

    async def link(self, source: str, target: str) -> None:
        """Give a file a second name."""
        ...

    async def remove(self, path: str) -> None:
        """Remove a file, or a folder with all that is in it; FileNotFoundError if there is none."""
        ...

    async def fsync(self, path: str) -> None: ...

    async def fsync_folder(self, path: str) -> None: ...

    async def space(self) -> tuple[int, int]:
        """Return the free and the total bytes."""
        ...


@dataclass(frozen=True, slots=True)
class PartRequest:
    """Which part a replica asks another for. `replica_path` is the sender's znode path of the table.

    `has_waited` is set when the request is repeated after `PartFiles.send_seconds`.
    """

    replica_path: str
    part_name: str
    has_waited: bool = False


@dataclass(frozen=True, slots=True)
class PartFiles:
    """A part as it crosses between replicas: file name to content, in a fixed order.

    `send_seconds` is how long the sender's bandwidth limits make the transfer take. The receiver does the waiting,
    so that a slow transfer does not look like a sender that has stopped responding.
    """

    files: tuple[tuple[str, bytes], ...]
    send_seconds: float = 0.0

    @property
    def size(self) -> int:
        return sum(len(content) for _, content in self.files)


class PartSource(Protocol):
    """The sending side: what a server does with a request. Raises `ClickHouseError`s, which cross by name."""

    async def send_part(self, request: PartRequest) -> PartFiles: ...


class PartTransfer(Protocol):
    """Parts between replicas."""

    async def serve(self, source: PartSource) -> str:
        """Start answering requests; the address `host:port` that others can fetch from."""
        ...

    async def fetch(self, address: str, request: PartRequest, deadline_seconds: float) -> PartFiles:
        """One part from another replica, whole, within the deadline.

        Raises the sender's `ClickHouseError`, or `NetworkError` when nobody answers, the stream breaks off
        or the deadline passes.
        """
        ...

    async def stop(self) -> None: ...


class Peer(Protocol):
    """A server as another one uses it; see `Server`. Methods raise its ClickHouseError, or NetworkError.

    They may wait for ever, so the caller sets a deadline. A request that is cancelled may still be executed.
    """

    async def execute(self, command: Command) -> list[dict[str, Any]]: ...

    async def insert(self, request: InsertBlock) -> BlockOutcome: ...

    async def scan(self, request: Scan) -> pa.Table: ...


class Peers:
    """The other servers, by name. This default reaches none."""

    def connect(self, name: str) -> Peer:
        """Raises NetworkError, here or at the first request."""
        raise NetworkError(f"Cannot connect to {name}: this server knows no others")


class SharedStorage(Protocol):
    """The disks of all servers, where they outlive a server, as the object storage of ClickHouse Cloud does."""

    async def read_folder(self, server: str, path: str) -> dict[str, bytes]:
        """Return the files in a folder of that server, even if it is down. Raises OSError."""
        ...


class Startup:
    """Decides when a replicated table joins the coordinator. By default, each does as soon as it is loaded.

    A request waits for the tables that it needs, as with `async_load_databases` in ClickHouse.
    """

    @property
    def is_over(self) -> bool:
        """True if no request has to wait any more."""
        return True

    def defers(self, zookeeper_path: str) -> bool:
        """Return True for a table that is waiting to be needed. Only one without parts may wait."""
        return False

    async def wait_until_needed(self, zookeeper_path: str) -> None:
        """A table calls this before it starts."""

    async def need(self, zookeeper_paths: Collection[str] | None) -> None:
        """Return when these tables, or all, have started on every running server."""


class Encoder(Protocol):
    """As `PartCodec.encode`, for one batch at a time. The bytes depend on where the batches end."""

    def add(self, rows: pa.Table) -> None: ...

    def finish(self) -> bytes: ...


class PartCodec(Protocol):
    """The file format of a part's rows. Equal tables give equal bytes."""

    @property
    def file_name(self) -> str: ...

    def encode(self, rows: pa.Table) -> bytes: ...

    def decode(self, data: bytes) -> pa.Table:
        """Raises `CorruptedData` when the bytes are not what `encode` wrote."""
        ...

    def encoder(self, schema: pa.Schema) -> Encoder: ...

    def decode_batches(self, data: bytes, names: Sequence[str], max_rows: int) -> Iterator[pa.Table]:
        """As `decode`, for one or more named columns, in batches."""
        ...


class Workers(Protocol):
    """CPU-heavy pure jobs, away from the event loop. A cancelled job's result is dropped."""

    async def run(self, label: str, job: Callable[[], T]) -> T: ...


class Snapshot(NamedTuple):
    """A table's rows. If it supports FINAL, it has a `Merging.copy_engine` and the rows include `_part`.

    `clauses` are those of `Views.mirrored`. With `mirror_engine` among them, the rows include `_part` too.
    """

    rows: pa.Table
    schema: TableSchema
    copy_engine: str = ""
    clauses: Mapping[str, str] | None = None


OtherTables = Mapping[tuple[str, str], Snapshot]
"""The rows and schemas of joined tables, by database and name."""


class QueryEngine(Protocol):
    """The SELECTs of materialized views. Equal rows give equal rows, in the same order."""

    def select(
        self,
        select: str,
        source: tuple[str, str],
        rows: pa.Table,
        schema: TableSchema,
        target: TableSchema,
        others: OtherTables | None = None,
        settings: Sequence[tuple[str, str]] = (),
    ) -> pa.Table:
        """What the SELECT gives when the table `source`, database and name, has these rows and no others.

        Its columns are ready to be conformed to those of their names in `target`. If `rows` is empty, the metadata of
        its schema may map each column's name to the type that the SELECT itself gives it.
        A pure job for the workers. Raises the ClickHouseError of a SELECT that cannot be run over these tables.
        """
        ...


class Clock(Protocol):
    """The wall clock. Waiting is not its business: that is `asyncio.sleep`."""

    def now(self) -> float:
        """Seconds since 1970."""
        ...


class Chance(Protocol):
    """Every random decision, one labelled draw at a time, so that a tape of them replays a run."""

    def choose(self, label: str, options: Sequence[T]) -> T:
        """One of the options (a `range` is a fine sequence), uniformly."""
        ...


@dataclass(frozen=True, slots=True)
class Environment:
    """All that a server gets from outside.

    Without `merge_workers` merges share the others' `workers`; without a `query_engine` there are no materialized
    views.
    """

    coordinator: Coordinator
    disk: Disk
    transfer: PartTransfer
    codec: PartCodec
    workers: Workers
    clock: Clock
    chance: Chance
    merge_workers: Workers | None = None
    query_engine: QueryEngine | None = None
    fault_points: FaultPoints = field(default_factory=FaultPoints)
    peers: Peers = field(default_factory=Peers)
    startup: Startup = field(default_factory=Startup)
    shared_storage: SharedStorage | None = None


def shuffled(chance: Chance, label: str, items: Sequence[T]) -> list[T]:
    """The items in a drawn order."""
    rest = list(items)
    order: list[T] = []
    while rest:
        order.append(rest.pop(chance.choose(label, range(len(rest))) if len(rest) > 1 else 0))
    return order


def drawn_factor(chance: Chance, label: str, low: float, high: float) -> float:
    """A factor between `low` and `high`, in steps of a thousandth of the span."""
    return low + (high - low) * chance.choose(label, range(1001)) / 1000
