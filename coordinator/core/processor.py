"""The request processor: tree, sessions and watches as one pure state machine.

It turns requests into replies, events and transactions for the journal. Both the TCP server and the simulator run it.
`now_ms` is monotonic and times sessions; `time_ms` is Unix time and is stored in stats.

Failed writes consume no zxid and are not logged.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from coordinator.api import Stat
from coordinator.core import requests as ask
from coordinator.core.codes import ErrorCode
from coordinator.core.requests import Event, EventKind, Refused, Reply
from coordinator.core.sessions import ServiceSession, SessionTable
from coordinator.core.tree import Caller, Change, Flavor, Node, OperationRefused, Tree
from coordinator.core.watches import Notification, Watches, WatchTable
from coordinator.primitives.acl import Identity, digest_identity, without_digest
from coordinator.primitives.records import record

MAX_MULTI_READ_BYTES = 16 << 20
"""Limit of one multi-read result. Without it, a 1 MB request could ask for a 60 GB response."""

_READS = (ask.GetData, ask.MultiRead, ask.GetChildren, ask.Exists)
_WRITES = (ask.Create, ask.Delete, ask.SetData, ask.SetAcl, ask.Check, ask.CheckNotExists)


@record
class SessionOpened:
    session_id: int
    password: bytes
    timeout_ms: int


@record
class SessionClosed:
    session_id: int


@record
class Transaction:
    """The changes of one zxid, in replay order."""

    zxid: int
    time_ms: int
    changes: tuple[Change | SessionOpened | SessionClosed, ...]


@record
class State:
    """The whole durable state at one zxid; `nodes` are shared, immutable values."""

    zxid: int
    sessions: tuple[SessionOpened, ...]
    nodes: Mapping[str, Node]


@dataclass(slots=True)
class Peer:
    """One connection of one session; `number` is its identity as a watcher and is never used again."""

    number: int
    session_id: int
    identities: tuple[Identity, ...]
    caller: Caller = field(init=False)

    def __post_init__(self) -> None:
        self.caller = Caller(self.session_id, self.identities)

    def add_identity(self, identity: Identity) -> None:
        if identity not in self.identities:
            self.identities += (identity,)
            self.caller = Caller(self.session_id, self.identities)


class Step(NamedTuple):
    """What one request led to. The events go out before the reply; the transaction is durable before both."""

    reply: Reply
    events: Sequence[Notification] = ()
    transaction: Transaction | None = None
    ends_connection: bool = False


@record
class Attached:
    """A connection got its session. `displaced` is the connection that had it before."""

    peer: Peer
    session: ServiceSession
    transaction: Transaction | None = None
    displaced: Peer | None = None


@record
class Ended:
    """A session is over; `peer` is the connection it had, if any."""

    session_id: int
    peer: Peer | None
    events: Sequence[Notification] = field(default=())
    transaction: Transaction | None = None


class Processor:
    """One service's state. Not thread-safe, never waits."""

    def __init__(self, tick_ms: int, *, first_zxid: int = 0, first_session_id: int = 1) -> None:
        """A service with nothing in it; zxids and session ids start above and at the given ones."""
        self.tree = Tree()
        self.sessions = SessionTable(tick_ms)
        self.watches = Watches(lambda path: self.tree.stored_acl(path), lambda number: self._peers[number].identities)
        self.zxid = first_zxid
        self._next_session_id = first_session_id
        self._next_peer_number = 1
        self._attached: dict[int, Peer] = {}
        self._peers: dict[int, Peer] = {}  # the same connections by number

    # --- sessions and connections -------------------------------------------------------------------------------

    def open_session(self, timeout_ms: int, password: bytes, address: str, now_ms: int, time_ms: int) -> Attached:
        """A new session with a new connection."""
        session_id = self._next_session_id
        self._next_session_id += 1
        session = self.sessions.open(session_id, password, self.sessions.negotiate(timeout_ms), now_ms)
        self.zxid += 1
        transaction = Transaction(self.zxid, time_ms, (SessionOpened(session_id, password, session.timeout_ms),))
        return Attached(self._attach(session_id, address), session, transaction)

    def reattach(
        self, session_id: int, password: bytes, timeout_ms: int, address: str, now_ms: int
    ) -> Attached | None:
        """Resume a session on a new connection. Return None if it has ended or the password is wrong.

        The timeout is renegotiated. The old connection's watches and authentication are dropped.
        """
        session = self.sessions.get(session_id)
        if session is None or session.password != password:
            return None
        displaced = self._attached.get(session_id)
        if displaced is not None:
            self.detach(displaced)
        session.timeout_ms = self.sessions.negotiate(timeout_ms)
        session.heard_ms = now_ms
        return Attached(self._attach(session_id, address), session, displaced=displaced)

    def detach(self, peer: Peer) -> None:
        """The connection is gone; its session waits for another one."""
        self.watches.forget(peer.number)
        self._peers.pop(peer.number, None)
        if self._attached.get(peer.session_id) is peer:
            del self._attached[peer.session_id]

    def end_session(self, session_id: int, time_ms: int) -> Ended:
        """Close or expire a living session: its ephemerals go in one transaction."""
        self.sessions.end(session_id)
        changes = self.tree.deletions_at_end(session_id)
        self.zxid += 1
        for change in changes:
            self.tree.apply(change, self.zxid, time_ms)
        peer = self._attached.get(session_id)
        if peer is not None:
            self.detach(peer)
        return Ended(
            session_id,
            peer,
            self.watches.fire(changes),
            Transaction(self.zxid, time_ms, (*changes, SessionClosed(session_id))),
        )

    def expire(self, now_ms: int, time_ms: int) -> list[Ended]:
        """End all sessions that have timed out."""
        return [self.end_session(session_id, time_ms) for session_id in self.sessions.overdue(now_ms)]

    def delete_empty_containers(self, time_ms: int) -> Step:
        """Delete, in one transaction, the containers whose last child is gone."""
        changes = self.tree.container_deletions()
        for change in changes:
            self.tree.apply(change, self.zxid + 1, time_ms)
        return self._committed(None, changes, time_ms)

    def _add_watch(self, peer: Peer, path: str, *, recursive: bool) -> None:
        if peer.number in self._peers:  # a displaced connection can send requests until it is closed
            self.watches.add_persistent(peer.number, path, recursive=recursive)

    def _attach(self, session_id: int, address: str) -> Peer:
        peer = Peer(self._next_peer_number, session_id, (Identity("ip", address), Identity("world", "anyone")))
        self._next_peer_number += 1
        self._attached[session_id] = self._peers[peer.number] = peer
        return peer

    # --- requests -----------------------------------------------------------------------------------------------

    def handle(self, peer: Peer, request: ask.Request, now_ms: int, time_ms: int) -> Step:
        """Serve one request. Every request renews the session."""
        if not self.sessions.touch(peer.session_id, now_ms):
            return Step(Reply(self.zxid, ErrorCode.SESSION_EXPIRED), ends_connection=True)
        caller = peer.caller
        try:
            if isinstance(request, _READS):
                return Step(Reply(self.zxid, ErrorCode.OK, self._read(peer, request, caller)))
            if isinstance(request, _WRITES):
                return self._write(request, caller, time_ms)
            match request:
                case ask.Multi(operations):
                    return self._multi(operations, caller, time_ms)
                case ask.SetWatches():
                    return Step(Reply(self.zxid), self._set_watches(peer, request))
                case ask.CloseSession():
                    ended = self.end_session(peer.session_id, time_ms)
                    return Step(Reply(self.zxid), ended.events, ended.transaction, ends_connection=True)
                case ask.Auth():
                    return self._authenticate(peer, request)
                case ask.Unimplemented(known):
                    return Step(Reply(self.zxid, ErrorCode.UNIMPLEMENTED), ends_connection=not known)
                case ask.Malformed():
                    return Step(Reply(self.zxid, ErrorCode.MARSHALLING))
                case _:
                    return Step(Reply(self.zxid, body=self._read(peer, request, caller)))
        except Refused as refusal:
            return Step(Reply(self.zxid, refusal.code))

    def _write(self, request: ask.WriteOperation, caller: Caller, time_ms: int) -> Step:
        try:
            results, changes = self.tree.perform((request,), caller, self.zxid + 1, time_ms)
        except OperationRefused as refused:
            raise refused.refusal from None
        body = None if isinstance(results[0], ask.Done) else results[0]
        return self._committed(body, changes, time_ms)

    def _multi(self, operations: Sequence[ask.MultiOperation], caller: Caller, time_ms: int) -> Step:
        try:
            results, changes = self.tree.perform(operations, caller, self.zxid + 1, time_ms)
        except OperationRefused as refused:
            self._refuse_whole(refused.refusal)
            body = ask.MultiRefused(len(operations), refused.index, refused.refusal.code)
            return Step(Reply(self.zxid, body=body))
        return self._committed(ask.MultiResults(tuple(results)), changes, time_ms)

    def _refuse_whole(self, refusal: Refused) -> None:
        """Keeper checks all permissions of a multi or multi-read first, and then blames no operation."""
        if self.tree.flavor is Flavor.KEEPER and refusal.code == ErrorCode.NO_AUTH:
            raise refusal

    def _committed(self, body: ask.Body | None, changes: Sequence[Change], time_ms: int) -> Step:
        if not changes:
            return Step(Reply(self.zxid, body=body))
        self.zxid += 1
        transaction = Transaction(self.zxid, time_ms, tuple(changes))
        return Step(Reply(self.zxid, ErrorCode.OK, body), self.watches.fire(changes), transaction)

    def _read(self, peer: Peer, request: ask.Request, caller: Caller) -> ask.Body | None:
        match request:
            case ask.GetData():
                data, stat = self.tree.data(request.path, caller)
                if request.watch:
                    self.watches.data.add(peer.number, request.path)
                return ask.Data(data, stat)
            case ask.MultiRead():
                return self._multi_read(request.operations, caller)
            case ask.Exists(path, watch):
                if watch and "\0" not in path:
                    self.watches.data.add(peer.number, path)
                return self.tree.stat(path)
            case ask.GetChildren(path, watch, with_stat):
                names, stat = self.tree.children(path, caller)
                if watch:
                    self.watches.child.add(peer.number, path)
                return ask.Children(names, stat, with_stat)
            case ask.GetAcl(path):
                return ask.AclList(*self.tree.acl(path, caller))
            case ask.GetEphemerals(prefix):
                own = self.tree.ephemerals(peer.session_id)
                return ask.Paths(tuple(path for path in own if path.startswith(prefix)))
            case ask.GetAllChildrenNumber(path):
                return ask.Number(self.tree.descendants_number(path, caller))
            case ask.Sync(path):
                return ask.Path(path)
            case ask.WhoAmI():
                return ask.Identities(tuple(without_digest(who) for who in peer.identities if who.scheme != "world"))
            case ask.AddWatch(path, recursive):
                self._add_watch(peer, path, recursive=recursive)
                return ask.Number(ErrorCode.OK)  # ZooKeeper repeats the error code as the body
            case ask.RemoveWatches():
                self._remove_watches(peer, request)
        return None

    def _multi_read(self, operations: Sequence[ask.GetData | ask.GetChildren], caller: Caller) -> ask.ReadResults:
        results: list[ask.Data | ask.Children | ErrorCode] = []
        size = 0
        for operation in operations:
            try:
                if isinstance(operation, ask.GetData):
                    data, stat = self.tree.data(operation.path, caller)
                    results.append(ask.Data(data, stat))
                    size += stat.data_length
                else:
                    names, stat = self.tree.children(operation.path, caller)
                    results.append(ask.Children(names, stat, with_stat=False))
                    size += sum(map(len, names)) + 4 * len(names)
            except Refused as refusal:
                self._refuse_whole(refusal)
                results.append(refusal.code)
            if size > MAX_MULTI_READ_BYTES:
                raise Refused(ErrorCode.BAD_ARGUMENTS, operation.path)
        return ask.ReadResults(tuple(results))

    def _authenticate(self, peer: Peer, request: ask.Auth) -> Step:
        match request.scheme:
            case "digest":
                peer.add_identity(digest_identity(request.credentials))
            case "ip" | "world":
                pass
            case _:
                return Step(Reply(0, ErrorCode.AUTH_FAILED), ends_connection=True)
        return Step(Reply(0))

    def _set_watches(self, peer: Peer, request: ask.SetWatches) -> list[Notification]:
        """Arm the watches of a client that came back; events for those that it missed meanwhile."""
        missed: list[Event] = []

        def arm(paths: Iterable[str], table: WatchTable, overtaken: Callable[[str], EventKind | None]) -> None:
            for path in paths:
                kind = overtaken(path)
                if kind is None:
                    table.add(peer.number, path)
                else:
                    missed.append(Event(kind, path))

        def data_change(path: str) -> EventKind | None:
            node = self._stat_or_none(path)
            if node is None:
                return EventKind.DELETED
            return EventKind.DATA_CHANGED if node.mzxid > request.relative_zxid else None

        def child_change(path: str) -> EventKind | None:
            node = self._stat_or_none(path)
            if node is None:
                return EventKind.DELETED
            return EventKind.CHILDREN_CHANGED if node.pzxid > request.relative_zxid else None

        def creation(path: str) -> EventKind | None:
            return None if self._stat_or_none(path) is None else EventKind.CREATED

        arm(request.data, self.watches.data, data_change)
        arm(request.exist, self.watches.data, creation)
        arm(request.child, self.watches.child, child_change)
        for paths, recursive in ((request.persistent, False), (request.recursive, True)):
            for path in paths:
                self._add_watch(peer, path, recursive=recursive)
        return [(peer.number, event) for event in missed]

    def _stat_or_none(self, path: str) -> Stat | None:
        try:
            return self.tree.stat(path)
        except Refused:
            return None

    def _remove_watches(self, peer: Peer, request: ask.RemoveWatches) -> None:
        tables = {1: self.watches.child_tables, 2: self.watches.data_tables, 3: self.watches.tables}
        if request.kind not in tables:
            raise Refused(ErrorCode.MARSHALLING, request.path)
        holding = [table for table in tables[request.kind] if table.holds(peer.number, request.path)]
        if not holding:
            raise Refused(ErrorCode.NO_WATCHER, request.path)
        if not request.only_check:
            for table in holding:
                table.remove(peer.number, request.path)

    # --- durable state ------------------------------------------------------------------------------------------

    def state(self) -> State:
        """All that must survive a restart, as it is now; later changes do not show in it."""
        sessions = tuple(SessionOpened(s.session_id, s.password, s.timeout_ms) for s in self.sessions.all())
        return State(self.zxid, sessions, self.tree.nodes())

    def restore(self, state: State, now_ms: int) -> None:
        """Load a snapshot. Session timeouts start again."""
        self.zxid = state.zxid
        self.tree = Tree.from_nodes(state.nodes)
        for opened in state.sessions:
            self._reopen(opened, now_ms)

    def replay(self, transaction: Transaction, now_ms: int) -> None:
        """Apply a transaction from the journal."""
        self.zxid = transaction.zxid
        for change in transaction.changes:
            match change:
                case SessionOpened():
                    self._reopen(change, now_ms)
                case SessionClosed(session_id):
                    self.sessions.end(session_id)
                case _:
                    self.tree.apply(change, transaction.zxid, transaction.time_ms)

    def _reopen(self, opened: SessionOpened, now_ms: int) -> None:
        self.sessions.open(opened.session_id, opened.password, opened.timeout_ms, now_ms)
        self._next_session_id = max(self._next_session_id, opened.session_id + 1)
