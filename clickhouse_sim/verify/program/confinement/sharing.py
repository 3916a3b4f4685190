"""Watch every process of the runs: confine it, undo its changes of files, and find out what the runs share.

A file, a port or a service is shared once two runs have used it. Copies of such a program cannot run at once.

The watch lets pass what every program may use: its run's cluster, name resolution and the system's log. Any other
connection goes where the run's `Route` says. Without a route, or after an error, it is refused. A datagram is dropped
unless its address is named, or belongs to a watched process.
"""

from __future__ import annotations

import errno
import json
import os
import select
import socket
import threading
from collections import defaultdict
from collections.abc import Callable, Container, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from multiprocessing.connection import Connection
from pathlib import Path
from subprocess import Popen
from typing import NamedTuple
from weakref import WeakSet

import psutil

from clickhouse_sim.verify.options.errors import BadOptions, Refused
from clickhouse_sim.verify.program.confinement.addresses import UNREADABLE, Address, address_of
from clickhouse_sim.verify.program.confinement.datagrams import SENDS, Datagrams
from clickhouse_sim.verify.program.confinement.files.changes import SIGNATURES, Change, Kind, resolved
from clickhouse_sim.verify.program.confinement.files.guard import Ending, FileGuard
from clickhouse_sim.verify.program.confinement.routes import RemoteRoute, Route, served
from clickhouse_sim.verify.program.confinement.seccomp import FOREIGN, Call, filter_this_thread, held_call
from clickhouse_sim.verify.program.confinement.sockets import has_listener
from clickhouse_sim.verify.program.processes.orphans import REAP_SECONDS, Orphans
from clickhouse_sim.verify.program.processes.processes import STATE_VARIABLE
from clickhouse_sim.verify.program.processes.watchdog import folder_prefix, state_beside

_TIMERS = {"setitimer": 1, "timer_settime": 2}  # with the argument that points to the interval
# What comes with a message: the seccomp listener of a start, or a connection to a `Route` or to a run.
_START, _ROUTE, _RUN = "start", "route", "run"
_DNS_PORT = 53
_CLUSTER_HOSTS = ("127.0.0.1", "0.0.0.0")
# The sockets through which the C library looks up hosts and users, and those of the system's log.
_SYSTEM_SOCKETS = (
    *("/run/nscd/", "/var/run/nscd/", "/run/nslcd/", "/run/avahi-daemon/", "/run/samba/winbindd/", "/var/lib/sss/"),
    *("/run/systemd/resolve/", "/run/systemd/userdb/", "/run/systemd/journal/", "/dev/log"),
)


class Origin(NamedTuple):
    """The processes of one start. `run` is their state folder, and `ports` are their own.

    `role` names a command such as `setup`, and is empty for the program. The forks of a parent of warm starts belong
    to other runs.
    """

    run: str
    role: str = ""
    ports: Iterable[int] = ()
    is_parent: bool = False


class SharingMonitor:
    """Watches programs that work in `folder`, from a thread. Raises OSError if the system does not allow that.

    A datagram may go to an address that `is_named`. The files at or below the `excluded` paths are not restored.

    A fork can also `start` programs. This process is still their ancestor, which it must be to read their memory.
    With `has_timer`, a program has asked for a periodic signal, which can interrupt a watched call.
    With `has_hidden_process`, the system has refused access to one, as after a change of its user.
    With `has_stray_process`, a connection of a warm start was refused because its run was unknown.
    """

    def __init__(
        self,
        folder: Path | None = None,
        is_named: Callable[[Address], bool] = lambda address: False,
        excluded: Iterable[str] = (),
    ) -> None:
        with ThreadPoolExecutor(1) as thread:
            os.close(thread.submit(filter_this_thread).result())
        self._ports: set[int] = set()
        self._lock = threading.Lock()
        self._runs: dict[str, set[str]] = defaultdict(set)  # by use of a socket
        self._addresses: list[str] = []
        self.has_timer = self.has_hidden_process = self.has_stray_process = self._has_lacked_descriptor = False
        self._routes: dict[tuple[str, str], RemoteRoute] = {}  # by run and role
        self._found: dict[str, str] = {}  # the first shared use of a socket, by the name of the call
        with ExitStack() as stack:
            self.files = stack.enter_context(closing(FileGuard(os.path.realpath(folder or "."), excluded)))
            self._orphans = stack.enter_context(closing(Orphans()))
            self._datagrams = stack.enter_context(closing(Datagrams(lambda to: _is_open_to_all(to) or is_named(to))))
            self._sender, self._receiver = map(stack.enter_context, socket.socketpair(type=socket.SOCK_SEQPACKET))
            self._resources = stack.pop_all()
        _MONITORS.add(self)
        self._thread = threading.Thread(target=self._listen, name="chsim sharing", daemon=True)
        self._thread.start()

    def close(self) -> None:
        self._sender.shutdown(socket.SHUT_WR)
        self._thread.join()
        self._resources.close()

    def check(self) -> None:
        """Raise BadOptions if a program may have failed through a fault of the monitor."""
        if self._has_lacked_descriptor:
            raise BadOptions("verify has reached its limit of open files. Raise it with ulimit -n, or lower --jobs")
        if self.has_stray_process:
            raise Refused(
                "verify refused a connection, because it could not tell to which run it belongs. Add --cold"
            )

    def start(self, spawn: Callable[[], Popen[bytes]], origin: Origin) -> Popen[bytes]:
        """Watch the processes that `spawn` starts. Raises OSError."""
        holds_lookups = self.files.lookups is not None and not (origin.role or origin.is_parent)
        with ThreadPoolExecutor(1) as thread:  # a filter cannot be removed, but it ends with its thread
            listener = thread.submit(filter_this_thread, holds_lookups=holds_lookups).result()
            try:
                self._send(_START, origin, listener)
            finally:
                os.close(listener)
            with self._orphans.starting() as started:
                process = thread.submit(spawn).result()
                started.add(process.pid)
            return process

    @contextmanager
    def routed(self, origin: Origin, route: Route) -> Iterator[None]:
        """Within the block, ask `route` about each address that `origin` connects to, except for its own ports."""
        with served(route) as descriptor:
            self._send(_ROUTE, origin, descriptor)
            yield

    @contextmanager
    def restoring(self, run: str) -> Iterator[list[Ending]]:
        """Undo the changes of files after the block, unless another run is active. The list then has the ending.

        Raises Refused, in place of any other BadOptions, if a change was refused or could not be undone.
        """
        ours, theirs = socket.socketpair()
        with Connection(ours.detach()) as connection:
            with theirs:
                self._send(_RUN, Origin(run), theirs.fileno())
            endings: list[Ending] = []
            error: BadOptions | None = None
            try:
                yield endings
            except BadOptions as problem:
                error = problem
            finally:
                with suppress(EOFError, OSError):  # verify has been killed, and its watchdog restores
                    connection.send(None)
                    endings.append(connection.recv())
        if endings and endings[0].problem:
            raise Refused(endings[0].problem)
        if error:
            raise error

    def _send(self, purpose: str, origin: Origin, descriptor: int) -> None:
        message = (purpose, *origin._replace(ports=[] if origin.is_parent else list(origin.ports)))
        socket.send_fds(self._sender, [json.dumps(message).encode()], [descriptor])

    def shared(self, *, is_isolated: bool = False) -> str:
        """Return what the program does with the first shared thing, such as `changes /tmp/state`, or nothing.

        With `is_isolated`, the user has vouched for its services and for what verify cannot see.
        """
        if path := self.files.uses.shared:
            return f"changes {path}"
        if is_isolated or "bind" in self._found:
            return self._found.get("bind", "")
        if "connect" in self._found:
            return self._found["connect"]
        return "has a process that verify cannot observe" if self.has_hidden_process else ""

    def take_addresses(self) -> list[str]:
        """Return where programs have connected since the last call, apart from their clusters."""
        with self._lock:
            addresses, self._addresses = self._addresses, []
        return addresses

    def _listen(self) -> None:
        descriptors, writers = select.poll(), self.files.originals.writers
        for readable in (self._receiver, *self._datagrams.sinks.values()):
            descriptors.register(readable, select.POLLIN)
        descriptors.register(writers, select.POLLIN)
        received: dict[int, tuple[str, Origin]] = {}  # by descriptor
        try:
            while True:
                ready = descriptors.poll(1000 * REAP_SECONDS)
                self._orphans.reap(is_urgent=any(descriptor == self._receiver.fileno() for descriptor, _ in ready))
                for descriptor, events in ready:
                    if descriptor == self._receiver.fileno():
                        if not self._receive(descriptors, received):
                            return
                    elif descriptor == writers.fileno():
                        self.files.originals.notice_others()
                    elif descriptor not in received:
                        self._datagrams.drain()
                    elif received[descriptor][0] == _START and events & select.POLLIN:
                        with suppress(OSError), held_call(descriptor) as call, self._lock:
                            self._inspect(call, received[descriptor][1])
                    else:
                        descriptors.unregister(descriptor)
                        self._forget(descriptor, *received.pop(descriptor))
        finally:
            self._receiver.close()  # a later start fails, instead of waiting for this thread
            for descriptor, (purpose, origin) in sorted(received.items(), key=lambda item: item[1][0] == _RUN):
                self._forget(descriptor, purpose, origin)

    def _receive(self, descriptors: select.poll, received: dict[int, tuple[str, Origin]]) -> bool:
        """Take the next message, or return False if none can come."""
        data, passed, *_ = socket.recv_fds(self._receiver, 65_536, 1)
        if data and not passed:  # at RLIMIT_NOFILE, the kernel drops the descriptor (unix(7))
            self._has_lacked_descriptor = True
        elif data:
            purpose, *fields = json.loads(data)
            received[passed[0]] = purpose, (origin := Origin(*fields))
            self._ports.update(origin.ports)
            if purpose == _ROUTE:
                self._routes[origin.run, origin.role] = RemoteRoute(passed[0], origin.ports)
            elif purpose == _RUN:
                self.files.begin(origin.run)
            descriptors.register(passed[0], 0 if purpose == _ROUTE else select.POLLIN)
        return bool(data)

    def _forget(self, descriptor: int, purpose: str, origin: Origin) -> None:
        if purpose == _START:
            os.close(descriptor)
        elif purpose == _ROUTE:
            self._routes.pop((origin.run, origin.role)).close()
        else:
            with Connection(descriptor) as connection:
                ending = self.files.end(origin.run)
                with suppress(EOFError, OSError):
                    if connection.poll():
                        connection.recv()  # closing with unread data would reset the connection
                    connection.send(ending)

    def _inspect(self, call: Call, start: Origin) -> None:
        self._orphans.watched.add(call.thread)
        try:
            if call.name in _TIMERS:
                self.has_timer |= _is_periodic(call)
                call.resume()
            elif call.name in SIGNATURES:
                self.files.answer(call, partial(self._run_of, call, start), by_program=not start.role)
            elif call.name == "bind":
                self._bind(call, start)
            elif call.name in SENDS:
                self._datagrams.send(call)
            elif call.name == FOREIGN:
                self._hand_over(call, UNREADABLE, self._routes.get((start.run, start.role)))
            else:
                self._confine(call, start)
        except OSError as error:
            self._note(error)
            call.check()  # usually, the caller has ended
            if call.name in _TIMERS:
                call.resume()
            elif call.name == "connect" or isinstance(error, PermissionError):
                self.has_stray_process |= start.is_parent
                self._hand_over(call, UNREADABLE, self._routes.get((start.run, start.role)))

    def _run_of(self, call: Call, start: Origin) -> str:
        return _run_of_caller(call, {run for run, _ in self._routes}) if start.is_parent else start.run

    def _note(self, error: OSError) -> None:
        """Any error but these means that the caller has ended, or that its call is invalid."""
        self.has_hidden_process |= isinstance(error, PermissionError)
        self._has_lacked_descriptor |= error.errno in (errno.EMFILE, errno.ENFILE)

    def _is_used_twice(self, use: str, call: Call) -> bool:
        runs = self._runs[use]
        if len(runs) < 2:
            runs.add(_run_of_caller(call, {run for run, _ in self._routes}) or str(os.getsid(call.thread)))
        return len(runs) > 1

    def _bind(self, call: Call, start: Origin) -> None:
        """A Unix socket with a path is also a new file."""
        address = address_of(call, *call.arguments[1:3])
        if address and address.host.startswith("/"):
            creation = Change(Kind.CREATE, resolved(address.host, call.thread, follows=False))
            if not self.files.allows(call, creation, partial(self._run_of, call, start), by_program=not start.role):
                return
        if address is not None and address != UNREADABLE and not self._is_cluster_port(address):
            self._datagrams.is_sender(call, address)
            is_public_path = address.host.startswith("/") and self.files.is_protected(address.host)
            if is_public_path or address.host.startswith("@"):
                self._add_use(call, f"listens on {address}")
            elif address.port:
                self._add_use(call, f"listens on port {address.port}")
        call.resume()

    def _is_cluster_port(self, address: Address) -> bool:
        return address.port in self._ports and address.is_local

    def _add_use(self, call: Call, use: str) -> None:
        if self._is_used_twice(use, call):
            self._found.setdefault(call.name, use)

    def _confine(self, call: Call, start: Origin) -> None:
        """Answer a `connect`, or hand it over to its route. Otherwise it is refused."""
        address = address_of(call, *call.arguments[1:3])
        if address is None or _is_open_to_all(address):
            call.resume()
            return
        if address.host.startswith("/") and not os.path.exists(address.host):
            call.finish(errno.ENOENT)
            return
        if self._datagrams.is_sender(call, address):
            self._datagrams.connect(call, address)
            return
        run = self._run_of(call, start)
        route = self._routes.get((run, start.role))
        if address.port in (route.own_ports if route else start.ports) and address.is_local:
            if address.host in _CLUSTER_HOSTS:
                call.resume()
                return
            if not has_listener(address):  # as when a client of localhost tries ::1 first
                return
        elif address.is_local and any(address.port in other.own_ports for other in self._routes.values()):
            address = address._replace(is_cluster=True)
        self.has_stray_process |= start.is_parent and not run
        self._hand_over(call, address, route, is_program=not start.role)

    def _hand_over(self, call: Call, address: Address, route: RemoteRoute | None, *, is_program: bool = True) -> None:
        """The route connects to the service, and other runs must not wait for that."""
        if route:
            call.hand_over(partial(self._direct, route, address, is_program))

    def _direct(self, route: RemoteRoute, address: Address, is_program: bool, call: Call) -> None:
        if (replacement := route(address)) is None or address == UNREADABLE:
            return
        try:
            if is_program:
                with self._lock:
                    self._add_connection(call, address)
            if replacement:
                call.connect_to(replacement)
            else:
                call.resume()
        except OSError as error:
            self._note(error)
            with suppress(OSError):
                call.check()
                route(UNREADABLE)

    def _add_connection(self, call: Call, address: Address) -> None:
        if self._is_cluster_port(address):
            return
        if str(address) not in self._addresses and not address.host.startswith("@"):
            self._addresses.append(str(address))
        place = str(address) if address.is_unix else f"port {address.port} of {address.host}"
        self._add_use(call, f"connects to {place}")


_MONITORS: WeakSet[SharingMonitor] = WeakSet()


def _leave_monitors() -> None:
    """A fork must not receive its own messages, so that its starts fail once verify has been killed."""
    for monitor in _MONITORS:
        monitor._receiver.close()


os.register_at_fork(after_in_child=_leave_monitors)


def _is_open_to_all(address: Address) -> bool:
    if address.host.startswith("/"):
        return os.path.realpath(address.host).startswith((os.path.realpath(folder_prefix()), *_SYSTEM_SOCKETS))
    return address.port == _DNS_PORT


def _is_periodic(call: Call) -> bool:
    pointer = call.arguments[_TIMERS[call.name]]
    return bool(pointer) and any(call.read(pointer, 16))


def _run_of_caller(call: Call, runs: Container[str]) -> str:
    """Return the caller's state folder, or an empty string. Raises OSError.

    Its variables are gone after `env -i` or a change of its title. Its output may then show the run, or an
    ancestor that belongs to one of the `runs`.
    """
    run = _shown_by(call.thread)
    if not run:
        with suppress(OSError, psutil.Error):
            ancestors = [each.pid for each in psutil.Process(call.thread).parents()]
            run = next((shown for shown in map(_shown_by, ancestors) if shown in runs), "")
    call.check()
    return run


def _shown_by(pid: int) -> str:
    with open(f"/proc/{pid}/environ", "rb") as file:
        for line in os.fsdecode(file.read()).split("\0"):
            if line.startswith(f"{STATE_VARIABLE}="):
                return line.partition("=")[2]
    for number in (1, 2):
        with suppress(OSError):
            if state := state_beside(os.readlink(f"/proc/{pid}/fd/{number}")):
                return state
    return ""
