"""A proxy between one replica and the coordinator, which faults one write.

Nothing here depends on a timer. When a replica loses its connection, the proxy keeps the coordinator's side open, and
the session lives until `expire_sessions`. A late request waits for `deliver_late`, and an outage for `end_outage`.
"""

import socket
import struct
import threading
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from enum import StrEnum

from benchmarks.processes import LOOPBACK
from tests.conformance.clickhouse_26.faults.writes import Point, write_in

_CLOSE_SESSION = struct.pack(">iii", 8, 2**31 - 1, -11)  # length, xid, opcode
_REPLY_SECONDS = 30


class Fault(StrEnum):
    """Each fault also closes the replica's connection."""

    DROP_REQUEST = "drop-request"
    DROP_REPLY = "drop-reply"
    LATE_REQUEST = "late-request"  # arrives on the old session, when the replica has given that session up
    KILL_BEFORE = "kill-before"
    KILL_AFTER = "kill-after"  # the write is applied, and no other replica reaches the killed one in between
    OUTAGE_BEFORE = "outage-before"  # as drop-request, and the replica cannot connect again
    OUTAGE_AFTER = "outage-after"

    @property
    def kills(self):
        return self in (Fault.KILL_BEFORE, Fault.KILL_AFTER)

    @property
    def starts_outage(self):
        return self in (Fault.OUTAGE_BEFORE, Fault.OUTAGE_AFTER)

    @property
    def delivers_at_once(self):
        return self in (Fault.DROP_REPLY, Fault.KILL_AFTER, Fault.OUTAGE_AFTER)


@dataclass
class Trap:
    """An armed fault. It counts the writes to the tables whose path begins with `under`."""

    point: Point
    fault: Fault
    under: str
    kill: Callable[[], None]
    then: Callable[[], None]
    seen: int = 0

    def springs_at(self, write):
        if not write.table_path.startswith(self.under) or (write.table, write.kind) != self._target:
            return False
        self.seen += 1
        return self.seen == self.point.occurrence

    @property
    def _target(self):
        return self.point.table, self.point.kind


class Proxy:
    def __init__(self, coordinator_port):
        self.writes = []
        self.fired = threading.Event()
        self._trap = None
        self._is_refusing = False
        self._writes_pass = threading.Event()
        self._writes_pass.set()
        self._links = []
        self._coordinator = (LOOPBACK, coordinator_port)
        self._listener = socket.create_server((LOOPBACK, 0))
        self.address = f"{LOOPBACK}:{self._listener.getsockname()[1]}"
        threading.Thread(target=self._accept, daemon=True).start()

    @property
    def is_connected(self):
        return any(not link.is_cut for link in self._links)

    def arm(self, trap):
        self.fired.clear()
        self._trap = trap

    def disarm(self):
        self._trap = None

    def hold_writes(self):
        """Delay all writes until `release_writes`. A replica cannot activate its tables meanwhile."""
        self._writes_pass.clear()

    def release_writes(self):
        self._writes_pass.set()

    def deliver_late(self):
        for link in list(self._links):
            link.deliver_late()

    def expire_sessions(self):
        """End the sessions that the replica has lost, as their timeout would. A late request arrives just before."""
        for link in list(self._links):
            if link.is_cut:
                link.expire()
                with suppress(ValueError):
                    self._links.remove(link)

    def end_outage(self):
        self._is_refusing = False

    def heal(self):
        self.expire_sessions()
        self.end_outage()
        self.release_writes()

    def close(self):
        self.release_writes()
        _close(self._listener)
        for link in list(self._links):
            link.close()

    def _accept(self):
        with suppress(OSError):
            while True:
                replica = self._listener.accept()[0]
                if self._is_refusing:
                    _close(replica)
                    continue
                link = _Link(replica, socket.create_connection(self._coordinator))
                self._links.append(link)
                threading.Thread(target=self._forward_requests, args=(link,), daemon=True).start()

    def _forward_requests(self, link):
        for number, request in enumerate(_frames(link.replica)):
            is_handshake = number == 0
            if not is_handshake and (write := write_in(request)):
                self._writes_pass.wait()
                self.writes.append(write)
                if (trap := self._trap) and trap.springs_at(write):
                    self._fire(trap, link, request)
                    return
            link.send(request)
        link.cut()

    def _fire(self, trap, link, request):
        self._trap = None
        self._is_refusing = trap.fault.starts_outage
        link.mute()
        if trap.fault.kills:
            trap.kill()
        if trap.fault.delivers_at_once:
            link.exchange(request)
        if trap.fault is Fault.LATE_REQUEST:
            link.late_request = request
        trap.then()
        link.cut()
        self.fired.set()


class _Link:
    """One connection of the replica, and with it one session."""

    def __init__(self, replica, coordinator):
        self.replica, self._coordinator = replica, coordinator
        self.is_cut = False
        self.late_request = None
        self._is_muted = False
        self._has_ended = False
        self._muted_xids = set()
        self._changed = threading.Condition()
        for connection in (replica, coordinator):
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        threading.Thread(target=self._forward_replies, daemon=True).start()

    def send(self, request):
        with suppress(OSError):
            self._coordinator.sendall(request)

    def exchange(self, request):
        """Send a request on a muted link, and wait until the coordinator has answered it."""
        self.send(request)
        with self._changed:
            self._changed.wait_for(lambda: self._has_ended or request[4:8] in self._muted_xids, _REPLY_SECONDS)

    def mute(self):
        """Pass nothing more to the replica, not even the notification of a watch."""
        self._is_muted = True

    def cut(self):
        self.mute()
        self.is_cut = True
        _close(self.replica)

    def deliver_late(self):
        request, self.late_request = self.late_request, None
        if request:
            self.exchange(request)

    def expire(self):
        self.deliver_late()
        self.exchange(_CLOSE_SESSION)
        self.close()

    def close(self):
        _close(self.replica)
        _close(self._coordinator)

    def _forward_replies(self):
        for reply in _frames(self._coordinator):
            if self._is_muted:
                with self._changed:
                    self._muted_xids.add(reply[4:8])
                    self._changed.notify_all()
            else:
                with suppress(OSError):
                    self.replica.sendall(reply)
        with self._changed:
            self._has_ended = True
            self._changed.notify_all()
        self.close()


def _frames(connection):
    with suppress(OSError), connection.makefile("rb") as stream:
        while len(head := stream.read(4)) == 4:
            (length,) = struct.unpack(">i", head)
            body = stream.read(length)
            if len(body) < length:
                return
            yield head + body


def _close(connection):
    with suppress(OSError):
        connection.shutdown(socket.SHUT_RDWR)
    connection.close()
