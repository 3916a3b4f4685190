"""The coordinator's client interface: requests, results and errors.

Two adapters implement it: `coordinator.clients.kazoo_client` (over TCP, to the built-in server, ZooKeeper or Keeper)
and `coordinator.clients.local_client` (in process, for the simulation). One contract test suite checks both.

Guarantees that are easy to overlook:

* A session ends permanently at its first lost connection or when it expires. Its queued requests are never
  sent in a later session. `Coordinator.connect()` opens a new one.
* It also ends at a response that leaves the outcome unknown, such as Keeper's operation timeout.
* A request pending when its session dies raises `SessionLost`. It may have been applied, may still be
  applied until the service has expired the session, or may never be.
* A watch fires at most once, with `WatchOutcome.CHANGED` or, when its session died first, `LOST`.
* A response and a watch event can arrive in either order.
* Reads may be stale on an ensemble. They include everything ordered before the session's last write or `sync`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum
from typing import NamedTuple, Protocol

from coordinator.primitives.shielded import shielded

ANY_VERSION = -1
MAX_REQUEST_BYTES = 0xFFFFF  # the default of ZooKeeper's jute.maxbuffer


class Stat(NamedTuple):
    """A znode's metadata. Times are in milliseconds since 1970, and zxids are the service's own."""

    czxid: int
    mzxid: int
    ctime: int
    mtime: int
    version: int
    cversion: int
    aversion: int
    ephemeral_owner: int
    data_length: int
    num_children: int
    pzxid: int


# --- operations of a multi -----------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Create:
    """Create a znode. A sequential one gets ten digits appended to its path; the result is the final path."""

    path: str
    data: bytes = b""
    ephemeral: bool = False
    sequential: bool = False


@dataclass(frozen=True, slots=True)
class Delete:
    """Delete a childless znode whose data version is `version` (-1: any)."""

    path: str
    version: int = ANY_VERSION


@dataclass(frozen=True, slots=True)
class Set:
    """Replace a znode's data if its data version is `version` (-1: any). The result is the new `Stat`."""

    path: str
    data: bytes
    version: int = ANY_VERSION


@dataclass(frozen=True, slots=True)
class Check:
    """Succeed if the znode exists with data version `version` (-1: any); change nothing."""

    path: str
    version: int = ANY_VERSION


@dataclass(frozen=True, slots=True)
class CheckNotExists:
    """Succeed if there is no such znode, else `NodeExists`; change nothing.

    Keeper's operation 501 on a service that announces it under `/keeper`; elsewhere a create and a delete in
    the same multi, with the failed index mapped back to the caller's.
    """

    path: str


Operation = Create | Delete | Set | Check | CheckNotExists
Result = str | Stat | None


# --- errors --------------------------------------------------------------------------------------------------


class CoordinationError(Exception):
    """Base class of the errors of the coordinator and of the connection to it."""


class CoordinatorUnreachable(CoordinationError):
    """No session could be made: the server does not respond, or the handshake was refused."""


class SessionLost(CoordinationError):
    """The session died with this request pending or before it; whether a write was applied is unknown."""


class RequestTooLarge(CoordinationError):
    """The request was not sent, because the service would close the connection on receiving it."""


class RequestRefused(CoordinationError):
    """The service rejected the request and changed nothing. `path` names the znode."""

    def __init__(self, path: str) -> None:
        super().__init__(f"{self.meaning}: {path}")
        self.path = path

    meaning = "request refused"


class NoNode(RequestRefused):
    meaning = "no such znode"


class NodeExists(RequestRefused):
    meaning = "znode exists already"


class BadVersion(RequestRefused):
    meaning = "znode has another version"


class NotEmpty(RequestRefused):
    meaning = "znode has children"


class NoChildrenForEphemerals(RequestRefused):
    meaning = "an ephemeral znode cannot have children"


class BadArguments(RequestRefused):
    meaning = "malformed request"


class NoAuth(RequestRefused):
    meaning = "not permitted"


class MultiFailed(CoordinationError):
    """A multi was rejected and changed nothing. `index` is the failed operation's position, and `error` its cause."""

    def __init__(self, index: int, error: RequestRefused) -> None:
        super().__init__(f"operation {index} of a multi failed: {error}")
        self.index = index
        self.error = error


# --- watches -------------------------------------------------------------------------------------------------


class WatchOutcome(Enum):
    CHANGED = "changed"
    LOST = "lost"


class Watch:
    """A one-shot wait for a change. Pass it to one read; the adapter resolves it at most once."""

    def __init__(self) -> None:
        self._outcome: asyncio.Future[WatchOutcome] = asyncio.get_running_loop().create_future()

    def resolve(self, outcome: WatchOutcome) -> None:
        """Called by an adapter, on the event loop; only the first call counts."""
        if not self._outcome.done():
            self._outcome.set_result(outcome)

    async def wait(self) -> WatchOutcome:
        """Wait for the change (or the loss); safe to call again and to cancel."""
        return await shielded(self._outcome)


# --- the port ------------------------------------------------------------------------------------------------


class Session(Protocol):
    """A live session. Every method raises `SessionLost` once the session is dead."""

    @property
    def session_id(self) -> int: ...

    @property
    def alive(self) -> bool:
        """False from the moment the client knows that the session is dead."""
        ...

    @property
    def timeout_seconds(self) -> float:
        """How long the service keeps the session and its ephemeral znodes without contact from the client.

        This is the timeout that the service granted, which may differ from the requested one.
        """
        ...

    @property
    def max_request_bytes(self) -> int:
        """The size of the largest request that the service accepts. A larger one ends the session."""
        ...

    def encoded_size(self, operation: Operation) -> int:
        """Return the number of bytes that the operation adds to a multi."""
        ...

    async def wait_dead(self) -> None:
        """Return when the session is dead (closed, disconnected or expired)."""
        ...

    async def create(self, path: str, data: bytes = b"", *, ephemeral: bool = False, sequential: bool = False) -> str:
        """Create a znode and return its path. Raises NodeExists, NoNode (of the parent), NoChildrenForEphemerals."""
        ...

    async def delete(self, path: str, version: int = ANY_VERSION) -> None:
        """Delete a znode. Raises NoNode, BadVersion, NotEmpty."""
        ...

    async def set(self, path: str, data: bytes, version: int = ANY_VERSION) -> Stat:
        """Replace a znode's data. Raises NoNode, BadVersion."""
        ...

    async def get(self, path: str, watch: Watch | None = None) -> tuple[bytes, Stat]:
        """Return the data and stat. The watch is set only if the znode exists. Raises NoNode."""
        ...

    async def get_many(self, paths: Sequence[str]) -> list[tuple[bytes, Stat] | None]:
        """Like `get` for many znodes, sent together and read in order; None for a missing one. Not a snapshot."""
        ...

    async def exists(self, path: str, watch: Watch | None = None) -> Stat | None:
        """Return the stat, or None. The watch is set in either case."""
        ...

    async def children(self, path: str, watch: Watch | None = None) -> list[str]:
        """Return the children's names, sorted. The watch is set only if the znode exists. Raises NoNode."""
        ...

    async def multi(self, operations: Sequence[Operation]) -> list[Result]:
        """Apply the operations atomically and return one result for each.

        Raises MultiFailed, or RequestRefused if the service blames no operation, as when Keeper is out of memory.
        """
        ...

    async def sync(self, path: str) -> None:
        """Make later reads include every write that any client completed before this call."""
        ...

    async def close(self) -> None:
        """End the session, which deletes its ephemeral znodes immediately. Never raises."""
        ...


class Coordinator(Protocol):
    """A source of sessions."""

    async def connect(self) -> Session:
        """Open a new session. Raises CoordinatorUnreachable."""
        ...
