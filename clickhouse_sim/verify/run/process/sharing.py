"""Find out whether the copies of a program share anything, and so cannot run at once.

A file, a port or a service is shared once two runs have used it. A temporary file with a random name never is.

The same watch confines the program. It lets pass what every program may use: its run's cluster, name resolution, the
system's log and datagrams. Any other connection goes where the run's `Route` says. Without a route, or after an
error, it is refused.
"""

from __future__ import annotations

import ctypes
import errno
import json
import os
import select
import socket
import threading
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple, TypeVar

from clickhouse_sim.verify.options import BadOptions, Refused
from clickhouse_sim.verify.run.process.addresses import UNREADABLE, Address
from clickhouse_sim.verify.run.process.callers import run_of
from clickhouse_sim.verify.run.process.housekeeping import is_housekeeping
from clickhouse_sim.verify.run.process.routes import RemoteRoute, Route, served
from clickhouse_sim.verify.run.process.seccomp import FOREIGN, Call, filter_this_thread, held_call, opens_for_writing
from clickhouse_sim.verify.run.process.sockets import has_listener, sends_datagrams
from clickhouse_sim.verify.run.process.watchdog import folder_prefix

T = TypeVar("T")

# The arguments that hold a path, each with the one that holds its folder.
_PATHS: dict[str, dict[int, int | None]] = {
    **{name: {0: None} for name in ("open", "creat", "mkdir", "unlink")},
    **{name: {1: 0} for name in ("openat", "openat2", "mkdirat", "unlinkat")},
    **{name: {1: None} for name in ("link", "symlink")},
    **{name: {1: 0, 3: 2} for name in ("renameat", "renameat2")},
    "rename": {0: None, 1: None},
    "linkat": {3: 2},
    "symlinkat": {2: 1},
}
_TIMERS = {"setitimer": 1, "timer_settime": 2}  # with the argument that points to the interval
_AT_FDCWD = -100
_PATH_MAX = 4096
_ADDRESS_BYTES = 128
_DNS_PORT = 53
_CLUSTER_HOSTS = ("127.0.0.1", "0.0.0.0")
# The sockets through which the C library looks up hosts and users, and those of the system's log.
_SYSTEM_SOCKETS = (
    *("/run/nscd/", "/var/run/nscd/", "/run/nslcd/", "/run/avahi-daemon/", "/run/samba/winbindd/", "/var/lib/sss/"),
    *("/run/systemd/resolve/", "/run/systemd/userdb/", "/run/systemd/journal/", "/dev/log"),
)


class SharingMonitor:
    """Watches programs that work in `folder`, from a thread. Raises OSError if the system does not allow that.

    A fork can also `start` programs. This process is still their ancestor, which it must be to read their memory.
    With `has_timer`, a program has asked for a periodic signal, which can interrupt a watched call.
    With `has_hidden_process`, the system has refused access to one, as after a change of its user.
    With `has_stray_process`, a connection of a warm start was refused because its run was unknown.
    Once `watches_files` is False, only the connections of later starts are held.
    """

    def __init__(self, folder: Path | None = None) -> None:
        os.close(_in_new_thread(filter_this_thread))
        self._folder = os.path.realpath(folder or ".")
        self._private = (folder_prefix(), os.path.realpath(folder_prefix()), "/proc/", "/sys/")
        self._ports: set[int] = set()
        self._lock = threading.Lock()
        self._runs: dict[str, set[str]] = defaultdict(set)  # by path or use of a socket
        self._addresses: list[str] = []
        self.has_timer = self.has_hidden_process = self.has_stray_process = self._has_lacked_descriptor = False
        self.watches_files = True
        self._routes: dict[str, RemoteRoute] = {}  # by run
        self._first_states: dict[str, object] = {}
        self._suspects: list[str] = []  # the paths that two runs have used
        self._found: dict[str, str] = {}  # the first shared use of a socket, by the name of the call
        self._sender, self._receiver = socket.socketpair(type=socket.SOCK_SEQPACKET)
        self._thread = threading.Thread(target=self._listen, name="chsim sharing", daemon=True)
        self._thread.start()

    def close(self) -> None:
        self._sender.shutdown(socket.SHUT_WR)
        self._thread.join()
        self._sender.close()
        self._receiver.close()

    def check(self) -> None:
        """Raise BadOptions if a program may have failed through a fault of the monitor."""
        if self._has_lacked_descriptor:
            raise BadOptions("verify has reached its limit of open files. Raise it with ulimit -n, or lower --jobs")
        if self.has_stray_process:
            raise Refused(
                "verify refused a connection, because it could not tell to which run it belongs. Add --cold"
            )

    def start(
        self, spawn: Callable[[], T], run: str = "", ports: Iterable[int] = (), *, is_parent: bool = False
    ) -> T:
        """Watch the processes that `spawn` starts. `run` is their state folder, and `ports` are their own.

        The forks of a parent of warm starts belong to other runs.
        """

        def watched() -> T:
            listener = filter_this_thread(only_connections=not self.watches_files)
            try:
                self._send(_Message(False, run, [] if is_parent else list(ports), is_parent), listener)
            finally:
                os.close(listener)
            return spawn()

        return _in_new_thread(watched)

    @contextmanager
    def routed(self, run: str, ports: Iterable[int], route: Route) -> Iterator[None]:
        """Within the block, ask `route` about each address that the run connects to, except for its own ports."""
        with served(route) as descriptor:
            self._send(_Message(True, run, list(ports)), descriptor)
            yield

    def _send(self, message: _Message, descriptor: int) -> None:
        socket.send_fds(self._sender, [json.dumps(message).encode()], [descriptor])

    def shared(self, *, is_isolated: bool = False) -> str:
        """Return what the program does with the first shared thing, such as `changes /tmp/state`, or nothing.

        With `is_isolated`, the user has vouched for its services and for what verify cannot see.
        """
        if path := self.shared_file():
            return f"changes {path}"
        if is_isolated or "bind" in self._found:
            return self._found.get("bind", "")
        if "connect" in self._found:
            return self._found["connect"]
        if self.has_timer and not self.watches_files:
            return "has a timer signal, so verify does not watch its files"
        return "has a process that verify cannot observe" if self.has_hidden_process else ""

    def shared_file(self) -> str:
        with self._lock:
            for path in self._suspects:
                if self._first_states[path] is None or self._first_states[path] != _state(path):
                    return path
        return ""

    def changed_file(self) -> str:
        """Return the last file that any start has created, changed or removed, or nothing."""
        with self._lock:
            return next((path for path, first in reversed(self._first_states.items()) if first != _state(path)), "")

    def take_addresses(self) -> list[str]:
        """Return where programs have connected since the last call, apart from their clusters."""
        with self._lock:
            addresses, self._addresses = self._addresses, []
        return addresses

    def _listen(self) -> None:
        descriptors = select.poll()
        descriptors.register(self._receiver, select.POLLIN)
        received: dict[int, _Message] = {}  # by descriptor
        try:
            while True:
                for descriptor, events in descriptors.poll():
                    if (message := received.get(descriptor)) is None:
                        data, passed, *_ = socket.recv_fds(self._receiver, 65_536, 1)
                        if not data:
                            return
                        if not passed:  # at RLIMIT_NOFILE, the kernel drops the descriptor (unix(7))
                            self._has_lacked_descriptor = True
                            continue
                        message = received[passed[0]] = _Message(*json.loads(data))
                        self._ports.update(message.ports)
                        if message.is_route:
                            self._routes[message.run] = RemoteRoute(passed[0], message.ports)
                        descriptors.register(passed[0], 0 if message.is_route else select.POLLIN)
                    elif events & select.POLLIN:
                        with suppress(OSError), held_call(descriptor) as call, self._lock:
                            self._inspect(call, message)
                    else:
                        descriptors.unregister(descriptor)
                        self._forget(descriptor, received.pop(descriptor))
        finally:
            for descriptor, message in received.items():
                self._forget(descriptor, message)

    def _forget(self, descriptor: int, message: _Message) -> None:
        if message.is_route:
            self._routes.pop(message.run).close()
        else:
            os.close(descriptor)

    def _inspect(self, call: Call, start: _Message) -> None:
        try:
            if call.name in _TIMERS:
                self.has_timer |= _is_periodic(call)
            elif call.name in _PATHS:
                for path in filter(self._is_public, _changed_paths(call)):
                    self._add_file(path, call)
            elif call.name == "bind":
                self._add_listener(call)
            elif call.name == FOREIGN:
                self._hand_over(call, UNREADABLE, self._routes.get(start.run))
            else:
                self._confine(call, start)
        except OSError as error:
            self._note(error)
            if call.name == "connect":
                call.check()  # usually, the caller has ended
                self.has_stray_process |= start.is_parent
                self._hand_over(call, UNREADABLE, self._routes.get(start.run))

    def _note(self, error: OSError) -> None:
        """Any error but these means that the caller has ended, or that its call is invalid."""
        self.has_hidden_process |= isinstance(error, PermissionError)
        self._has_lacked_descriptor |= error.errno in (errno.EMFILE, errno.ENFILE)

    def _is_used_twice(self, use: str, call: Call) -> bool:
        runs = self._runs[use]
        if len(runs) < 2:
            runs.add(run_of(call, self._routes) or str(os.getsid(call.thread)))
        return len(runs) > 1

    def _is_public(self, path: str) -> bool:
        is_device = path.startswith("/dev/") and not path.startswith("/dev/shm/")
        return not (is_device or path.startswith(self._private) or is_housekeeping(path, self._folder))

    def _add_file(self, path: str, call: Call) -> None:
        """SQLite opens a database for writing even to read it, so only a change counts."""
        self._first_states.setdefault(path, _state(path))
        if self._is_used_twice(path, call) and path not in self._suspects:
            self._suspects.append(path)

    def _add_listener(self, call: Call) -> None:
        address = _address_of(call)
        if address is None or address == UNREADABLE or self._is_cluster_port(address):
            return
        if address.is_unix and address.host and (address.host.startswith("@") or self._is_public(address.host)):
            self._add_use(call, f"listens on {address}")
        elif address.port:
            self._add_use(call, f"listens on port {address.port}")

    def _is_cluster_port(self, address: Address) -> bool:
        return address.port in self._ports and address.is_local

    def _add_use(self, call: Call, use: str) -> None:
        if self._is_used_twice(use, call):
            self._found.setdefault(call.name, use)

    def _confine(self, call: Call, start: _Message) -> None:
        """Answer a `connect`, or hand it over to its route. Otherwise it is refused."""
        address = _address_of(call)
        if address is None or self._is_open_to_all(call, address):
            call.resume()
            return
        if address.host.startswith("/") and not os.path.exists(address.host):
            call.finish(errno.ENOENT)
            return
        run = run_of(call, self._routes) if start.is_parent else start.run
        route = self._routes.get(run)
        if address.port in (route.own_ports if route else start.ports) and address.is_local:
            if address.host in _CLUSTER_HOSTS:
                call.resume()
                return
            if not has_listener(address):  # as when a client of localhost tries ::1 first
                return
        elif address.is_local and any(address.port in other.own_ports for other in self._routes.values()):
            address = address._replace(is_cluster=True)
        self.has_stray_process |= start.is_parent and not run
        self._hand_over(call, address, route)

    def _is_open_to_all(self, call: Call, address: Address) -> bool:
        if address.port == _DNS_PORT:
            return True
        if address.host.startswith("/"):
            path = os.path.realpath(address.host)
            if path.startswith((os.path.realpath(folder_prefix()), *_SYSTEM_SOCKETS)):
                return True
        return sends_datagrams(call.thread, call.arguments[0], address.family)

    def _hand_over(self, call: Call, address: Address, route: RemoteRoute | None) -> None:
        """The route connects to the service, and other runs must not wait for that."""
        if route:
            call.hand_over(partial(self._direct, route, address))

    def _direct(self, route: RemoteRoute, address: Address, call: Call) -> None:
        if (replacement := route(address)) is None or address == UNREADABLE:
            return
        try:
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


class _Message(NamedTuple):
    """Comes with a descriptor: the seccomp listener of a start, or the connection to a run's `Route`."""

    is_route: bool
    run: str
    ports: list[int]
    is_parent: bool = False


def _in_new_thread(function: Callable[[], T]) -> T:
    """A filter cannot be removed, but it ends with its thread."""
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(function).result()


def _address_of(call: Call) -> Address | None:
    """Return the address of a `bind` or `connect`, with a path that this process can use. See `Address.parse`."""
    _, pointer, length = call.arguments[:3]
    address = Address.parse(call.read(pointer, min(length, _ADDRESS_BYTES)))
    if address is None or not address.is_unix or not address.host or address.host.startswith("@"):
        return address
    path = os.path.join(os.readlink(f"/proc/{call.thread}/cwd"), address.host)
    if path.startswith("/proc/self/"):  # a way around the limit on the length of an address
        path = os.path.realpath(path.replace("self", str(call.thread), 1))
    call.check()
    return address._replace(host=path)


def _is_periodic(call: Call) -> bool:
    pointer = call.arguments[_TIMERS[call.name]]
    return bool(pointer) and any(call.read(pointer, 16))


def _changed_paths(call: Call) -> Iterator[str]:
    if call.name == "openat2":
        flags = int.from_bytes(call.read(call.arguments[2], 8), "little")
        if not opens_for_writing(flags):
            return
    for argument, folder_argument in _PATHS[call.name].items():
        path = os.fsdecode(call.read(call.arguments[argument], _PATH_MAX).partition(b"\0")[0])
        if not os.path.isabs(path):
            folder = _AT_FDCWD if folder_argument is None else ctypes.c_int(call.arguments[folder_argument]).value
            link = "cwd" if folder == _AT_FDCWD else f"fd/{folder}"
            path = os.path.join(os.readlink(f"/proc/{call.thread}/{link}"), path)
            call.check()
        if not (call.name.startswith("mkdir") and os.path.exists(path)):
            yield os.path.normpath(path)


def _state(path: str) -> object:
    with suppress(OSError):
        status = os.stat(path)
        return status.st_ino, status.st_mtime_ns, status.st_size
    return None
