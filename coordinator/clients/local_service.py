"""Run the coordinator in this process, for the simulator, with the same `Processor` as the TCP server.

It uses only the event loop's time, and no threads or randomness. `local_client.py` delays and drops its messages.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from contextvars import Context, copy_context
from functools import partial
from typing import NamedTuple, Protocol

from coordinator.api import MAX_REQUEST_BYTES
from coordinator.core import requests as ask
from coordinator.core.codes import ErrorCode
from coordinator.core.processor import Attached, Ended, Peer, Processor, Transaction
from coordinator.core.requests import Event, Reply
from coordinator.core.tree import Change
from coordinator.core.watches import Notification
from coordinator.wire.sizes import EMPTY_MULTI_BYTES, create_size, path_size, set_size

WallClock = Callable[[], float]

_SERVED_BY_FOLLOWERS = (ask.GetData, ask.MultiRead, ask.GetChildren, ask.Exists, ask.Ping)
_PASSWORD = bytes(16)  # in-process clients never reconnect


class Connection(Protocol):
    """What the service knows of a client's connection: whose it is, and how to send something to it."""

    @property
    def client(self) -> str: ...

    @property
    def session_id(self) -> int: ...

    def send_replies(self, first_xid: int, replies: Sequence[Reply]) -> None: ...

    def send_event(self, event: Event) -> None: ...

    def send_goodbye(self) -> None:
        """The service hangs up."""
        ...


class Exchange(NamedTuple):
    """One thing that passed between a client and the service, as the service saw it.

    `what` is `opened`, `expired`, `request`, `reply`, `event`, `oversized` for a request that ended its
    connection, or `timeout` for one whose client got an operation timeout instead of its reply. Requests and replies
    have an `xid` and, as `message`, the request or the reply; an event has its Event; `opened` has the session's
    timeout in milliseconds.
    """

    client: str
    session_id: int
    what: str
    xid: int = 0
    message: ask.Request | Reply | Event | int | None = None

    def __str__(self) -> str:
        xid = f" {self.xid}" if self.xid else ""
        message = "" if self.message is None else f" {_in_words(self.message)}"
        return f"s{self.session_id} {self.what}{xid}{message}"


def _in_words(message: ask.Request | Reply | Event | int) -> str:
    """A message on one line, of a reply only whether and how it answers."""
    match message:
        case ask.GetData(path) | ask.GetChildren(path) | ask.Exists(path):  # most of what is asked
            return f"{type(message).__name__} {path}"
        case Reply():
            return f"{message.error} {type(message.body).__name__}"
        case ask.MultiRead(reads):
            return f"MultiRead {' '.join([read.path for read in reads])}"
        case ask.Multi(operations):
            return f"Multi {' '.join(map(_in_words, operations))}"
        case ask.Create() | ask.SetData():
            return f"{type(message).__name__} {message.path} {message.data!r}"
        case Event():
            return f"{message.kind.name} {message.path}"
    return f"{type(message).__name__} {getattr(message, 'path', message)}"


class _Timeout(NamedTuple):
    matches: Callable[[ask.Request], bool]
    is_applied: bool


Observer = Callable[[Exchange], None]
TransactionObserver = Callable[[Transaction], None]


def _unobserved(exchange: Exchange | Transaction) -> None:
    pass


class LocalService:
    """The service: one processor on the running loop's time. `wall_clock` gives seconds since 1970."""

    def __init__(
        self,
        wall_clock: WallClock,
        *,
        tick_seconds: float = 2.0,
        observer: Observer = _unobserved,
        on_transaction: TransactionObserver = _unobserved,
    ) -> None:
        """`observer` is called for every message that the service receives or sends, `on_transaction` for every
        change of the tree, as it happens; neither may raise."""
        self.processor = Processor(round(tick_seconds * 1000))
        self.max_request_bytes = MAX_REQUEST_BYTES
        self.is_running = True
        self._followers: dict[str, Follower] = {}
        self._timeouts: dict[str, _Timeout] = {}
        self._wall_clock = wall_clock
        self._observe = observer
        self._on_transaction = on_transaction
        self._connections: dict[int, Connection] = {}
        # What happens at the service, and on the way to it, is not the doing of the client that has caused it.
        self.context = copy_context()
        self._expiry: asyncio.TimerHandle | None = None

    def expire(self, session_id: int) -> None:
        """End a session by force, as if its time were over. A session that is already over stays so."""
        if self.processor.sessions.get(session_id) is not None:
            self._announce(self.processor.end_session(session_id, self._time_ms()))

    def set_follower_lag(self, client: str, seconds: float) -> None:
        """Serve the client's reads from a follower that lags by `seconds`; 0 ends the lag."""
        if client not in self._followers:
            self._followers[client] = Follower(self.processor, self._send_events, self.context)
        self._followers[client].catch_up()
        self._followers[client].lag_seconds = seconds

    def time_out_next(self, client: str, matches: Callable[[ask.Request], bool], *, is_applied: bool) -> None:
        """Respond to the client's next matching request with an operation timeout, after applying it or not.

        Keeper does so when Raft rejects a write or does not commit it in time (KeeperDispatcher.cpp). The session's
        later requests are still served.
        """
        self._timeouts[client] = _Timeout(matches, is_applied)

    def cancel_timeout(self, client: str) -> None:
        """Undo `time_out_next`, unless it has fired."""
        self._timeouts.pop(client, None)

    def restart(self) -> None:
        """Imitate a restart: close all connections and keep each session until its timeout."""
        for _, connection in sorted(self._connections.items()):
            connection.send_goodbye()
        self._connections.clear()

    def kill(self) -> None:
        """Close all connections, end all sessions, and refuse new ones until `start`. Persistent znodes stay."""
        self.is_running = False
        self.restart()
        for session_id in self.session_ids():
            self.expire(session_id)

    def start(self) -> None:
        self.is_running = True

    def close(self) -> None:
        """Stop expiring sessions, so that the event loop no longer holds the service."""
        if self._expiry is not None:
            self._expiry.cancel()

    def session_ids(self) -> list[int]:
        """The sessions that the service keeps at this moment, ascending."""
        return sorted(session.session_id for session in self.processor.sessions.all())

    def sessions_of(self, client: str) -> list[int]:
        """The sessions of this client that are connected at this moment, ascending."""
        return sorted(each.session_id for each in self._connections.values() if each.client == client)

    def accept(self, connection: Connection, timeout_ms: int) -> Attached:
        """A client's handshake arrives."""
        attached = self.processor.open_session(timeout_ms, _PASSWORD, "127.0.0.1", self._now_ms(), self._time_ms())
        self._connections[attached.peer.number] = connection
        session = attached.session
        self._observe(Exchange(connection.client, session.session_id, "opened", message=session.timeout_ms))
        self._schedule_expiry()
        return attached

    def receive(self, peer: Peer, first_xid: int, requests: Sequence[ask.Request]) -> None:
        """Requests of a client arrive. Those of a session that is over, or a connection that is, get no answer."""
        connection = self._connections.get(peer.number)
        if connection is None or self.processor.sessions.get(peer.session_id) is None:
            return
        if _write_size(requests[0]) > self.max_request_bytes:
            self._observe(Exchange(connection.client, peer.session_id, "oversized", first_xid, requests[0]))
            self._connections.pop(peer.number).send_goodbye()
            return
        replies = [self._reply(connection, peer, xid, request) for xid, request in enumerate(requests, first_xid)]
        connection.send_replies(first_xid, replies)

    def _reply(self, connection: Connection, peer: Peer, xid: int, request: ask.Request) -> Reply:
        timeout = self._timeouts.get(connection.client)
        if timeout is None or not timeout.matches(request):
            return self._execute(connection, peer, xid, request)
        del self._timeouts[connection.client]
        if timeout.is_applied:
            self._execute(connection, peer, xid, request)
        self._observe(Exchange(connection.client, peer.session_id, "timeout", xid))
        return Reply(self.processor.zxid, ErrorCode.OPERATION_TIMEOUT)

    def _execute(self, connection: Connection, peer: Peer, xid: int, request: ask.Request) -> Reply:
        self._observe(Exchange(connection.client, peer.session_id, "request", xid, request))
        follower = self._followers.get(connection.client)
        if follower is not None and isinstance(request, _SERVED_BY_FOLLOWERS):
            step = follower.processor.handle(peer, request, self._now_ms(), self._time_ms())
        else:
            step = self.processor.handle(peer, request, self._now_ms(), self._time_ms())
            self._publish(step.transaction, step.events)
            if follower is not None:
                follower.catch_up()
        self._observe(Exchange(connection.client, peer.session_id, "reply", xid, step.reply))
        if step.ends_connection:
            del self._connections[peer.number]
        return step.reply

    def _publish(self, transaction: Transaction | None, notifications: Sequence[Notification]) -> None:
        if transaction is not None:
            self._on_transaction(transaction)
            for follower in self._followers.values():
                follower.replicate(transaction)
        for notification in notifications:
            connection = self._connections.get(notification[0])
            if connection is not None and connection.client in self._followers:
                self._followers[connection.client].forward(notification)
            else:
                self._send_events([notification])

    def _send_events(self, notifications: Sequence[Notification]) -> None:
        for watcher, event in notifications:
            connection = self._connections.get(watcher)
            if connection is not None:
                self._observe(Exchange(connection.client, connection.session_id, "event", message=event))
                connection.send_event(event)

    def _announce(self, ended: Ended) -> None:
        connection = None if ended.peer is None else self._connections.pop(ended.peer.number, None)
        self._observe(Exchange("" if connection is None else connection.client, ended.session_id, "expired"))
        self._publish(ended.transaction, ended.events)
        if connection is not None:
            connection.send_goodbye()

    def _schedule_expiry(self) -> None:
        if self._expiry is not None:
            self._expiry.cancel()
        next_ms = self.processor.sessions.next_expiry_ms()
        if next_ms is not None:
            self._expiry = asyncio.get_running_loop().call_at(
                next_ms / 1000, self._expire_overdue, context=self.context
            )

    def _expire_overdue(self) -> None:
        self._expiry = None
        for ended in self.processor.expire(self._now_ms(), self._time_ms()):
            self._announce(ended)
        self._schedule_expiry()

    def _now_ms(self) -> int:
        return round(asyncio.get_running_loop().time() * 1000)

    def _time_ms(self) -> int:
        return round(self._wall_clock() * 1000)


def _write_size(request: ask.Request) -> int:
    """Return the size of a multi, create or set, and 0 for the requests that carry no data."""
    match request:
        case ask.Multi(operations):
            return EMPTY_MULTI_BYTES + sum(map(_operation_size, operations))
        case ask.Create() | ask.SetData():
            return _operation_size(request) - 1  # the request header is one byte shorter than that of an operation
    return 0


def _operation_size(operation: ask.MultiOperation) -> int:
    match operation:
        case ask.Create():
            return create_size(operation.path, operation.data)
        case ask.SetData():
            return set_size(operation.path, operation.data)
    return path_size(operation.path)


# --- stale reads ---------------------------------------------------------------------------------------------


class Follower:
    """Serves one client's reads from a tree that applies the leader's transactions `lag_seconds` late.

    As in ZooKeeper, the client sees transactions and watch events in order, and its own write or `sync` brings the
    follower up to date. `processor` answers reads and keeps their watches.
    """

    def __init__(self, leader: Processor, notify: Callable[[Sequence[Notification]], None], context: Context) -> None:
        self.lag_seconds = 0.0
        self.processor = Processor(tick_ms=1, first_zxid=leader.zxid)
        self.processor.tree = leader.tree.copy()
        self.processor.sessions = leader.sessions  # only the leader expires sessions
        self._notify = notify
        self._context = context
        self._backlog: deque[tuple[asyncio.TimerHandle, Callable[[], None]]] = deque()

    def replicate(self, transaction: Transaction) -> None:
        self._delay(partial(self._apply, transaction))

    def forward(self, notification: Notification) -> None:
        """Deliver the event of a watch that was set on the leader, once its transaction is applied here."""
        self._delay(partial(self._notify, [notification]))

    def catch_up(self) -> None:
        while self._backlog:
            self._run_oldest()

    def _delay(self, step: Callable[[], None]) -> None:
        if not self.lag_seconds:
            step()
            return

        def due() -> None:
            while not timer.cancelled():  # timers of the same instant may fire in any order
                self._run_oldest()

        timer = asyncio.get_running_loop().call_later(self.lag_seconds, due, context=self._context)
        self._backlog.append((timer, step))

    def _run_oldest(self) -> None:
        timer, step = self._backlog.popleft()
        timer.cancel()
        step()

    def _apply(self, transaction: Transaction) -> None:
        changes = [change for change in transaction.changes if isinstance(change, Change)]
        for change in changes:
            self.processor.tree.apply(change, transaction.zxid, transaction.time_ms)
        self.processor.zxid = transaction.zxid
        self._notify(self.processor.watches.fire(changes))
