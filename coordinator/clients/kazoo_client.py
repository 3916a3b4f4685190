"""The coordinator client over TCP, for the built-in server, ZooKeeper or Keeper: one `KazooClient` per session.

Each client has one address, one socket and no retries, so kazoo never moves a session or its queued requests to
another connection, not even to another server of an ensemble. The first sign of trouble (SUSPENDED, LOST, a hardware
error, or the end of one of kazoo's threads) ends the session permanently. Requests and responses stay on the event
loop (`kazoo_connection.py`), and a callback on one of kazoo's threads only passes its result there.

If the service does not announce `CheckNotExists`, it is sent as a create and a delete in the same multi. These
advance the parent's sequence counter and fire its child watches, and a missing parent gives NoNode. ClickHouse has
the same side effects.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import socket
import ssl
import threading
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any

from kazoo.client import KazooClient
from kazoo.exceptions import ZookeeperError
from kazoo.hosts import collect_hosts
from kazoo.protocol import serialization as records
from kazoo.protocol.states import EventType, KazooState, WatchedEvent
from kazoo.retry import KazooRetry
from kazoo.security import OPEN_ACL_UNSAFE

from coordinator import api
from coordinator.api import ANY_VERSION, Operation, Result, SessionLost, Stat, Watch, WatchOutcome
from coordinator.clients.kazoo_connection import LoopConnection
from coordinator.clients.kazoo_handler import Handler
from coordinator.clients.kazoo_multi import MultiFailure, MultiRecord, as_sent
from coordinator.clients.kazoo_reads import MultiReadRecord, SharedReads
from coordinator.core.codes import CreateFlag, client_error, ends_session
from coordinator.primitives.addresses import join_address
from coordinator.primitives.features import CHECK_NOT_EXISTS, FEATURE_FLAGS_PATH, announces
from coordinator.primitives.paths import is_valid_new_path, is_valid_path
from coordinator.primitives.shielded import shielded
from coordinator.wire.sizes import operation_size

_IMPATIENT_SECONDS = 1.0
_SILENT = logging.Logger("coordinator.kazoo", logging.CRITICAL + 1)


class KazooCoordinator:
    """`coordinator.api.Coordinator` for a service at `host:port[,host:port...][/chroot]`.

    Paths of its sessions are below the chroot, which must exist.
    """

    def __init__(
        self,
        hosts: str,
        *,
        session_timeout_seconds: float = 30.0,
        connect_timeout_seconds: float = 10.0,
        proxy: str = "",
        max_request_bytes: int = api.MAX_REQUEST_BYTES,
        digest: str = "",
        tls: ssl.SSLContext | None = None,
        multi_read: bool = False,
    ) -> None:
        """`connect_timeout_seconds` bounds the try of one address. Where an HTTP `proxy` is named, as `host:port`, it
        is asked to connect (CONNECT), and resolves the names. `digest` is `user:password`. `multi_read` makes
        `get_many` use multi-reads on servers that have them; older servers then cost a second connection."""
        self._multi_read = multi_read
        self._digest = digest
        self._tls = tls
        self._servers, chroot = collect_hosts(hosts)
        self._chroot = (chroot or "").rstrip("/")
        self._session_timeout = session_timeout_seconds
        self._connect_timeout = connect_timeout_seconds
        self._proxy = proxy
        self._max_request_bytes = max_request_bytes
        self._next_server = 0

    async def connect(self) -> KazooSession:
        """Open a session on the first server that grants one. The next call starts with the server after it.

        Each server first gets one second to respond, and its full timeout only after all have failed, so a hung
        server causes little delay. Raises CoordinatorUnreachable, which names all servers.
        """
        servers = [*self._servers[self._next_server :], *self._servers[: self._next_server]]
        refusals: dict[tuple[str, int], str] = {}
        for patience in self._patience():
            slow: list[tuple[str, int]] = []
            for server in servers:
                try:
                    session = await self._connect_to(server, patience, self._multi_read)
                except _NoAnswerInTime as error:
                    slow.append(server)
                    refusals[server] = str(error)
                except api.CoordinatorUnreachable as error:
                    refusals[server] = str(error)
                else:
                    self._next_server = (self._servers.index(server) + 1) % len(self._servers)
                    return session
            servers = slow
        raise api.CoordinatorUnreachable("cannot open a session: " + "; ".join(refusals.values()))

    def _patience(self) -> tuple[float, ...]:
        """For how many seconds each server is waited for, round by round."""
        if len(self._servers) == 1 or self._connect_timeout <= _IMPATIENT_SECONDS:
            return (self._connect_timeout,)
        return (_IMPATIENT_SECONDS, self._connect_timeout)

    async def _connect_to(self, server: tuple[str, int], patience: float, multi_read: bool) -> KazooSession:
        """A session with the first of the server's addresses that gives one. Raises CoordinatorUnreachable."""
        host, port = server
        refusal = api.CoordinatorUnreachable(f"{host}:{port}: the name does not resolve")
        for address in [join_address(host, port)] if self._proxy else await _resolved(host, port):
            session = KazooSession(
                address,
                self._chroot,
                self._session_timeout,
                self._proxy,
                self._max_request_bytes,
                digest=self._digest,
                tls=(self._tls, host.strip("[]")) if self._tls else None,
            )
            try:
                await session.open(patience, multi_read=multi_read)
            except _NoMultiRead:
                return await self._connect_to(server, patience, multi_read=False)
            except api.CoordinatorUnreachable as error:
                refusal = error
            else:
                return session
        raise refusal


class _NoAnswerInTime(api.CoordinatorUnreachable):
    """The server may be running but slow."""


class _NoMultiRead(Exception):
    """The server refused a multi-read, and the session has ended."""


class _Response:
    """The part of kazoo's `AsyncResult` that its connection calls."""

    def __init__(self, deliver: Callable[[Any, Exception | None], None]) -> None:
        self._deliver = deliver

    def set(self, value: Any = None) -> None:
        self._deliver(value, None)

    def set_exception(self, error: Exception) -> None:
        self._deliver(None, error)


class KazooSession:
    """`coordinator.api.Session` over one KazooClient."""

    def __init__(
        self,
        address: str,
        chroot: str,
        session_timeout_seconds: float,
        proxy: str = "",
        max_request_bytes: int = api.MAX_REQUEST_BYTES,
        *,
        digest: str = "",
        tls: tuple[ssl.SSLContext, str] | None = None,
    ) -> None:
        """`tls` includes the host name that the server's certificate must have."""
        self.max_request_bytes = max_request_bytes
        self._address = address
        self._chroot = chroot
        self._loop = asyncio.get_running_loop()
        self._session_id = 0
        self._connected: asyncio.Future[None] = self._loop.create_future()
        self._dead: asyncio.Future[None] = self._loop.create_future()
        self._retired: asyncio.Future[None] | None = None
        self._knows_check_not_exists = False
        self._pending: dict[int, asyncio.Future[Any]] = {}
        self._watches: dict[int, Watch] = {}
        self._last_number = 0
        self._hand_over_answer = self._from_thread(self._answered)
        self._reads = SharedReads(self._send, self._full, max_request_bytes)
        self._client = KazooClient(
            proxy or address,
            timeout=session_timeout_seconds,
            handler=Handler(self._from_thread(self._die), tunnel_to=address if proxy else "", tls=tls),
            auth_data=[("digest", digest)] if digest else None,
            connection_retry=KazooRetry(max_tries=1),
            command_retry=KazooRetry(max_tries=1),
            randomize_hosts=False,
            logger=_SILENT,
        )
        self._connection = LoopConnection(self._client, self._from_thread(self._welcomed), self._die)
        self._client._connection = self._connection
        self._client.add_listener(self._listen)

    async def open(self, timeout_seconds: float, *, multi_read: bool = False) -> None:
        """Connect and read the service's feature flags. Raises CoordinatorUnreachable."""
        self._client.start_async()
        try:
            async with asyncio.timeout(timeout_seconds):
                await asyncio.wait([self._connected, self._dead], return_when=asyncio.FIRST_COMPLETED)
                identity = self._client.client_id
                if self._dead.done() or identity is None:
                    reason = self._client.handler.tls_error or "no response, or the handshake was refused"
                    raise api.CoordinatorUnreachable(f"{self._address}: {reason}")
                self._session_id = identity[0]
                self._knows_check_not_exists = await self._ask_for_check_not_exists()
                await self._require_chroot()
                if multi_read:
                    await self._enable_multi_read()
        except TimeoutError:
            self._die()
            raise _NoAnswerInTime(f"{self._address}: no answer in {timeout_seconds} s") from None
        except SessionLost as error:
            self._die()
            raise api.CoordinatorUnreachable(f"{self._address}: the connection broke in the handshake") from error
        except BaseException:
            self._die()
            raise

    @property
    def session_id(self) -> int:
        return self._session_id

    @property
    def alive(self) -> bool:
        return not self._dead.done()

    @property
    def timeout_seconds(self) -> float:
        return self._connection.granted_timeout_seconds

    @property
    def knows_check_not_exists(self) -> bool:
        return self._knows_check_not_exists

    def encoded_size(self, operation: Operation) -> int:
        if not isinstance(operation, api.CheckNotExists):
            return operation_size(operation) + len(self._chroot.encode())
        sent, _ = as_sent([operation], self._knows_check_not_exists)
        return sum(operation_size(each) + len(self._chroot.encode()) for each in sent)

    async def wait_dead(self) -> None:
        await shielded(self._dead)

    async def create(self, path: str, data: bytes = b"", *, ephemeral: bool = False, sequential: bool = False) -> str:
        if not is_valid_new_path(path, sequential):
            raise api.BadArguments(path)
        flags = CreateFlag.of(ephemeral, sequential)
        full_path = self._chroot + path if sequential else self._full(path)
        created = await self._send(path, records.Create(full_path, data, OPEN_ACL_UNSAFE, flags))
        return self._own(created)

    async def delete(self, path: str, version: int = ANY_VERSION) -> None:
        await self._send(path, records.Delete(self._checked(path), version))

    async def set(self, path: str, data: bytes, version: int = ANY_VERSION) -> Stat:
        return Stat(*await self._send(path, records.SetData(self._checked(path), data, version)))

    async def get(self, path: str, watch: Watch | None = None) -> tuple[bytes, Stat]:
        with self._watching(watch) as watcher:
            data, stat = await self._send(path, records.GetData(self._checked(path), watcher))
        return data or b"", Stat(*stat)

    async def get_many(self, paths: Sequence[str]) -> list[tuple[bytes, Stat] | None]:
        for path in paths:
            self._checked(path)
        return await self._reads.get_many(paths)

    async def exists(self, path: str, watch: Watch | None = None) -> Stat | None:
        with self._watching(watch) as watcher:
            stat = await self._send(path, records.Exists(self._checked(path), watcher))
        return None if stat is None else Stat(*stat)

    async def children(self, path: str, watch: Watch | None = None) -> list[str]:
        with self._watching(watch) as watcher:
            names = await self._send(path, records.GetChildren(self._checked(path), watcher))
        return sorted(names)

    async def multi(self, operations: Sequence[Operation]) -> list[Result]:
        for index, operation in enumerate(operations):
            sequential = isinstance(operation, api.Create) and operation.sequential
            if not is_valid_new_path(operation.path, sequential):
                raise api.MultiFailed(index, api.BadArguments(operation.path))
        sent, origins = as_sent(operations, self._knows_check_not_exists)
        (outcome,) = await self._send("", MultiRecord(sent, self._full))
        if isinstance(outcome, MultiFailure):
            index = origins[outcome.position]
            raise api.MultiFailed(index, client_error(outcome.code, operations[index].path))
        results: list[Result] = [None] * len(operations)
        for origin, result in zip(origins, outcome, strict=True):
            if not isinstance(operations[origin], api.CheckNotExists):
                results[origin] = self._own(result) if isinstance(result, str) else result
        return results

    async def sync(self, path: str) -> None:
        await self._send(path, records.Sync(self._checked(path)))

    async def close(self) -> None:
        self._die()
        assert self._retired is not None, "the dead are retired"
        await shielded(self._retired)

    # --- requests -----------------------------------------------------------------------------------------------

    def _send(self, path: str, record: Any) -> asyncio.Future[Any]:
        """Send a record. The future gets its result, or the port's error for `path`."""
        if self._dead.done():
            raise SessionLost(f"session {self._session_id:#x} is over")
        self._last_number += 1
        answer = self._pending[self._last_number] = self._loop.create_future()
        # kazoo's public methods lack multi-reads and CheckNotExists, and create a lock for every result.
        self._connection.send(record, _Response(partial(self._hand_over_answer, self._last_number, path)))
        return answer

    def _answered(self, number: int, path: str, value: Any, error: Exception | None) -> None:
        answer = self._pending.pop(number, None)
        if answer is None or answer.done():
            return
        if error is None:
            answer.set_result(value)
        elif isinstance(error, ZookeeperError) and not ends_session(error.code):
            answer.set_exception(client_error(error.code, path))
        else:
            answer.set_exception(SessionLost(f"session {self._session_id:#x}: {error!r}"))
            self._die()

    async def _enable_multi_read(self) -> None:
        """Try a multi-read. ZooKeeper does not announce it, and before 3.6 closes the connection on receiving one."""
        try:
            await self._send("/", MultiReadRecord(["/"], self._full))
        except api.CoordinationError as error:
            raise _NoMultiRead from error
        self._reads.multi_read = True

    async def _ask_for_check_not_exists(self) -> bool:
        try:
            flags, _ = await self._send(FEATURE_FLAGS_PATH, records.GetData(FEATURE_FLAGS_PATH, None))
        except api.RequestRefused:
            return False
        return announces(flags or b"", CHECK_NOT_EXISTS)

    async def _require_chroot(self) -> None:
        if self._chroot and await self.exists("/") is None:
            raise api.CoordinatorUnreachable(
                f"{self._address}: there is no znode {self._chroot}; check the chroot in the address"
            )

    # --- paths --------------------------------------------------------------------------------------------------

    def _checked(self, path: str) -> str:
        if not is_valid_path(path):
            raise api.BadArguments(path)
        return self._full(path)

    def _full(self, path: str) -> str:
        return self._chroot + path if path != "/" else self._chroot or "/"

    def _own(self, path: str) -> str:
        return path[len(self._chroot) :] or "/"

    # --- watches ------------------------------------------------------------------------------------------------

    @contextlib.contextmanager
    def _watching(self, watch: Watch | None) -> Iterator[Callable[[Any], None] | None]:
        """kazoo's callback for the watch; a read that is refused leaves no watch behind."""
        if watch is None:
            yield None
            return
        self._last_number += 1
        number = self._last_number
        self._watches[number] = watch
        try:
            yield self._from_thread(lambda event: self._fired(number, event))
        except api.CoordinationError:
            self._watches.pop(number, None)
            raise

    def _fired(self, number: int, event: WatchedEvent) -> None:
        watch = self._watches.pop(number, None) if event.type != EventType.NONE else None
        if watch is not None:
            watch.resolve(WatchOutcome.CHANGED)

    # --- life and death -----------------------------------------------------------------------------------------

    def _from_thread(self, callback: Callable[..., None]) -> Callable[..., None]:
        """The callback, to be called on any thread, to run on the loop."""

        def hand_over(*arguments: Any) -> None:
            if asyncio._get_running_loop() is self._loop:
                callback(*arguments)
                return
            with contextlib.suppress(RuntimeError):  # the loop is closed, so no caller is waiting
                self._loop.call_soon_threadsafe(callback, *arguments)

        return hand_over

    def _listen(self, state: str) -> None:
        """On kazoo's connection thread, before it closes the socket."""
        if state != KazooState.CONNECTED:
            self._connection.end_loan()
            self._from_thread(self._die)()

    def _welcomed(self) -> None:
        if not self._connected.done():
            self._connection.attach()
            self._connected.set_result(None)

    def _die(self) -> None:
        """Everything that waits for the session is lost; kazoo's threads are sent home."""
        if self._dead.done():
            return
        self._dead.set_result(None)
        self._connection.detach()
        for answer in self._pending.values():
            if not answer.done():
                answer.set_exception(SessionLost(f"session {self._session_id:#x} died before the answer"))
                answer.exception()  # marks it as seen: its caller may be gone
        self._pending.clear()
        for watch in self._watches.values():
            watch.resolve(WatchOutcome.LOST)
        self._watches.clear()
        self._retired = self._loop.create_future()
        threading.Thread(target=self._retire, name="coordinator kazoo retirement", daemon=True).start()

    def _retire(self) -> None:
        """On a thread of its own, as kazoo waits: end the session if it still can be, and the threads."""
        with contextlib.suppress(Exception):
            self._client.stop()
        with contextlib.suppress(Exception):
            self._client.close()
        self._from_thread(self._gone)()

    def _gone(self) -> None:
        if self._retired is not None and not self._retired.done():
            self._retired.set_result(None)


async def _resolved(host: str, port: int) -> list[str]:
    """The numeric addresses of a host, in the resolver's order; none if it has no such name."""
    try:
        found = await asyncio.get_running_loop().getaddrinfo(host.strip("[]"), port, type=socket.SOCK_STREAM)
    except OSError:
        return []
    return list(dict.fromkeys(join_address(str(info[4][0]), port) for info in found))
