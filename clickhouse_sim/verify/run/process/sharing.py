"""Find out whether the copies of a program share anything, and so cannot run at once.

A file, a port or a service is shared once two runs have used it. A temporary file with a random name never is.
The same watch sends a run's connections where its `Route` says.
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

from clickhouse_sim.verify.options import BadOptions
from clickhouse_sim.verify.run.process.addresses import Address
from clickhouse_sim.verify.run.process.housekeeping import is_housekeeping
from clickhouse_sim.verify.run.process.processes import STATE_VARIABLE
from clickhouse_sim.verify.run.process.routes import RemoteRoute, Route, served
from clickhouse_sim.verify.run.process.seccomp import Call, filter_this_thread, held_call, opens_for_writing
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
_NAME_SERVICES = ("/run/nscd/", "/var/run/nscd/", "/run/systemd/", "/var/lib/sss/")


class SharingMonitor:
    """Watches programs that work in `folder`, from a thread. Raises OSError if the system does not allow that.

    A fork can also `start` programs. This process is still their ancestor, which it must be to read their memory.
    With `has_timer`, a program has asked for a periodic signal, which can interrupt a watched call.
    With `has_hidden_process`, the system has refused access to one, as after a change of its user.
    """

    def __init__(self, folder: Path | None = None) -> None:
        os.close(_in_new_thread(filter_this_thread))
        self._folder = os.path.realpath(folder or ".")
        self._private = (folder_prefix(), os.path.realpath(folder_prefix()), "/proc/", "/sys/")
        self._ports: set[int] = set()
        self._lock = threading.Lock()
        self._runs: dict[str, set[str]] = defaultdict(set)  # by path or use of a socket
        self._addresses: list[str] = []
        self.has_timer = self.has_hidden_process = self._has_lacked_descriptor = False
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
        """Raise BadOptions if a program may have gone unwatched, or failed, for lack of a file descriptor."""
        if self._has_lacked_descriptor:
            raise BadOptions("verify has reached its limit of open files. Raise it with ulimit -n, or lower --jobs")

    def start(self, spawn: Callable[[], T], run: str = "", ports: Iterable[int] = ()) -> T:
        """Watch the processes that `spawn` starts. `run` is their state folder, and `ports` are their own."""

        def watched() -> T:
            listener = filter_this_thread()
            try:
                self._send(_Message(False, run, list(ports)), listener)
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
        return self._found.get(
            "connect", "has a process that verify cannot observe" if self.has_hidden_process else ""
        )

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
        """Return where programs have tried to connect since the last call, apart from their clusters."""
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
                            self._inspect(call, message.run)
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

    def _inspect(self, call: Call, started_by: str) -> None:
        """`started_by` is the run of a cold start."""
        with self._noting_errors():
            if call.name in _TIMERS:
                self.has_timer |= _is_periodic(call)
            elif call.name in _PATHS:
                for path in filter(self._is_public, _changed_paths(call)):
                    self._add_file(path, call)
            else:
                self._add_socket(call, started_by)

    @contextmanager
    def _noting_errors(self) -> Iterator[None]:
        """Any error but these two means that the caller has ended, or that its call is invalid."""
        try:
            yield
        except PermissionError:
            self.has_hidden_process = True
        except OSError as error:
            self._has_lacked_descriptor |= error.errno in (errno.EMFILE, errno.ENFILE)

    def _is_used_twice(self, use: str, call: Call) -> bool:
        runs = self._runs[use]
        if len(runs) < 2:
            runs.add(_run_of(call))
        return len(runs) > 1

    def _is_public(self, path: str) -> bool:
        is_device = path.startswith("/dev/") and not path.startswith("/dev/shm/")
        return not (is_device or path.startswith(self._private) or is_housekeeping(path, self._folder))

    def _add_file(self, path: str, call: Call) -> None:
        """SQLite opens a database for writing even to read it, so only a change counts."""
        self._first_states.setdefault(path, _state(path))
        if self._is_used_twice(path, call) and path not in self._suspects:
            self._suspects.append(path)

    def _add_socket(self, call: Call, started_by: str) -> None:
        address = self._public_address(call)
        if address is None:
            return
        route = self._routes.get(_run_of(call)) or self._routes.get(started_by)
        if not (address.port in self._ports and address.is_local):
            self._add_use(call, address)
        if route and call.name == "connect" and not route.is_own(address):
            # The route connects to the service, and other runs must not wait for that.
            call.hand_over(partial(self._direct, route, address))

    def _direct(self, route: RemoteRoute, address: Address, call: Call) -> None:
        with self._noting_errors():
            route.direct(call, address)

    def _add_use(self, call: Call, address: Address) -> None:
        if call.name == "bind":
            use = f"listens on {address}" if address.is_unix else f"listens on port {address.port}"
        else:
            use = (
                f"connects to {address}" if address.is_unix else f"connects to port {address.port} of {address.host}"
            )
            if str(address) not in self._addresses and not address.host.startswith("@"):
                self._addresses.append(str(address))
        if self._is_used_twice(use, call):
            self._found.setdefault(call.name, use)

    def _public_address(self, call: Call) -> Address | None:
        """Return the address of a `bind` or `connect`, unless it is one that runs cannot share."""
        descriptor, pointer, length = call.arguments[:3]
        address = Address.parse(call.read(pointer, min(length, _ADDRESS_BYTES)))
        if address is None:
            return None
        if call.name == "connect":
            protocol = os.getxattr(f"/proc/{call.thread}/fd/{descriptor}", "system.sockprotoname")
            if protocol.startswith(b"UDP"):  # name lookups, metrics and logs
                return None
        if not address.is_unix:
            return address if address.port else None
        if not address.host or address.host.startswith("@"):  # it has no file
            return address if address.host else None
        path = os.path.join(os.readlink(f"/proc/{call.thread}/cwd"), address.host)
        call.check()
        is_missing = call.name == "connect" and not os.path.exists(path)
        if is_missing or not self._is_public(path) or path.startswith(_NAME_SERVICES):
            return None
        return address._replace(host=path)


class _Message(NamedTuple):
    """Comes with a descriptor: the seccomp listener of a start, or the connection to a run's `Route`."""

    is_route: bool
    run: str
    ports: list[int]


def _in_new_thread(function: Callable[[], T]) -> T:
    """A filter cannot be removed, but it ends with its thread."""
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(function).result()


def _run_of(call: Call) -> str:
    """Identify a run by its state folder. Its processes can have several sessions, as in a warm start."""
    with open(f"/proc/{call.thread}/environ", "rb") as file:
        variables = os.fsdecode(file.read()).split("\0")
    session = os.getsid(call.thread)
    call.check()
    folders = (line.partition("=")[2] for line in variables if line.startswith(f"{STATE_VARIABLE}="))
    return next(folders, str(session))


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
