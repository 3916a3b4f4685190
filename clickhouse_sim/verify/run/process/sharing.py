"""Find out whether the copies of a program share anything, and so cannot run at once.

A file, a port or a service is shared once two runs have used it. A temporary file with a random name never is.
"""

from __future__ import annotations

import ctypes
import os
import select
import socket
import threading
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import TypeVar

from clickhouse_sim.verify.run.process.housekeeping import is_housekeeping
from clickhouse_sim.verify.run.process.processes import STATE_VARIABLE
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
_NAME_SERVICES = ("/run/nscd/", "/var/run/nscd/", "/run/systemd/", "/var/lib/sss/")


class SharingMonitor:
    """Watches programs that work in `folder`, from a thread. Raises OSError if the system does not allow that.

    A fork can also `start` programs. This process is still their ancestor, which it must be to read their memory.
    With `has_timer`, a program has asked for a periodic signal, which can interrupt a watched call.
    """

    def __init__(self, folder: Path | None = None) -> None:
        os.close(_in_new_thread(filter_this_thread))
        self._folder = os.path.realpath(folder or ".")
        self._private = (folder_prefix(), os.path.realpath(folder_prefix()), "/proc/", "/sys/")
        self._ports: set[int] = set()
        self._lock = threading.Lock()
        self._runs: dict[str, set[str]] = defaultdict(set)  # by path or use of a socket
        self._addresses: list[str] = []
        self.has_timer = False
        self._first_states: dict[str, object] = {}
        self._suspects: list[str] = []  # the paths that two runs have used
        self._found = ""
        self._sender, self._receiver = socket.socketpair(type=socket.SOCK_SEQPACKET)
        self._thread = threading.Thread(target=self._listen, name="chsim sharing", daemon=True)
        self._thread.start()

    def close(self) -> None:
        self._sender.shutdown(socket.SHUT_WR)
        self._thread.join()
        self._sender.close()
        self._receiver.close()

    def start(self, spawn: Callable[[], T], ports: Iterable[int] = ()) -> T:
        """Watch the processes that `spawn` starts. `ports` are those of their own cluster."""

        def watched() -> T:
            listener = filter_this_thread()
            try:
                socket.send_fds(self._sender, [b" ".join(b"%d" % port for port in (0, *ports))], [listener])
            finally:
                os.close(listener)
            return spawn()

        return _in_new_thread(watched)

    def shared(self) -> str:
        """Return what the program does with the first shared thing, such as `changes /tmp/state`, or nothing."""
        return f"changes {path}" if (path := self.shared_file()) else self._found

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
        descriptors, listeners = select.poll(), set[int]()
        descriptors.register(self._receiver, select.POLLIN)
        try:
            while True:
                for descriptor, events in descriptors.poll():
                    if descriptor not in listeners:
                        ports, received, *_ = socket.recv_fds(self._receiver, 65_536, 1)
                        if not received:
                            return
                        self._ports.update(map(int, ports.split()))
                        listeners.update(received)
                        descriptors.register(received[0], select.POLLIN)
                    elif events & select.POLLIN:
                        with suppress(OSError), held_call(descriptor) as call, self._lock:
                            self._inspect(call)
                    else:
                        descriptors.unregister(descriptor)
                        listeners.remove(descriptor)
                        os.close(descriptor)
        finally:
            for listener in listeners:
                os.close(listener)

    def _inspect(self, call: Call) -> None:
        """Raises OSError if the process has ended."""
        try:
            if call.name in _TIMERS:
                self.has_timer |= _is_periodic(call)
            elif call.name in _PATHS:
                for path in filter(self._is_public, _changed_paths(call)):
                    self._add_file(path, call)
            elif (use := self._use_of_socket(call)) and self._is_used_twice(use, call):
                self._found = self._found or use
        except PermissionError:
            self._found = self._found or "has a process that verify cannot observe"

    def _is_used_twice(self, use: str, call: Call) -> bool:
        runs = self._runs[use]
        if len(runs) < 2:
            runs.add(_run_of(call.thread))
        return len(runs) > 1

    def _is_public(self, path: str) -> bool:
        is_device = path.startswith("/dev/") and not path.startswith("/dev/shm/")
        return not (is_device or path.startswith(self._private) or is_housekeeping(path, self._folder))

    def _add_file(self, path: str, call: Call) -> None:
        """SQLite opens a database for writing even to read it, so only a change counts."""
        self._first_states.setdefault(path, _state(path))
        if self._is_used_twice(path, call) and path not in self._suspects:
            self._suspects.append(path)

    def _add_address(self, address: str) -> None:
        if address not in self._addresses:
            self._addresses.append(address)

    def _use_of_socket(self, call: Call) -> str:
        descriptor, pointer, length = call.arguments[:3]
        address = _memory(call.thread, pointer, min(length, 128)).ljust(24, b"\0")
        family = int.from_bytes(address[:2], "little")
        if call.name == "connect":
            protocol = os.getxattr(f"/proc/{call.thread}/fd/{descriptor}", "system.sockprotoname")
            if protocol.startswith(b"UDP"):  # name lookups, metrics and logs
                return ""
        if family == socket.AF_UNIX:
            return self._use_of_unix_socket(call, address[2:].rstrip(b"\0"))
        port = int.from_bytes(address[2:4], "big")
        if family not in (socket.AF_INET, socket.AF_INET6) or port in self._ports:
            return ""
        if call.name == "bind":
            return f"listens on port {port}"
        host = socket.inet_ntop(family, address[4:8] if family == socket.AF_INET else address[8:24])
        host = host.removeprefix("::ffff:")  # the JVM reaches IPv4 addresses through IPv6 sockets
        self._add_address(f"[{host}]:{port}" if ":" in host else f"{host}:{port}")
        return f"connects to port {port} of {host}"

    def _use_of_unix_socket(self, call: Call, name: bytes) -> str:
        verb = "listens on" if call.name == "bind" else "connects to"
        if not name or name.startswith(b"\0"):  # it has no file
            return f"{verb} @{os.fsdecode(name[1:])}" if name else ""
        path = os.path.join(os.readlink(f"/proc/{call.thread}/cwd"), os.fsdecode(name.partition(b"\0")[0]))
        if not self._is_public(path) or path.startswith(_NAME_SERVICES):
            return ""
        if call.name == "connect":
            if not os.path.exists(path):
                return ""
            self._add_address(path)
        return f"{verb} {path}"


def _in_new_thread(function: Callable[[], T]) -> T:
    """A filter cannot be removed, but it ends with its thread."""
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(function).result()


def _run_of(thread: int) -> str:
    """Identify a run by its state folder. Its processes can have several sessions, as in a warm start."""
    with open(f"/proc/{thread}/environ", "rb") as file:
        variables = os.fsdecode(file.read()).split("\0")
    return next((line for line in variables if line.startswith(f"{STATE_VARIABLE}=")), str(os.getsid(thread)))


def _is_periodic(call: Call) -> bool:
    pointer = call.arguments[_TIMERS[call.name]]
    return bool(pointer) and any(_memory(call.thread, pointer, 16))


def _changed_paths(call: Call) -> Iterator[str]:
    if call.name == "openat2":
        flags = int.from_bytes(_memory(call.thread, call.arguments[2], 8), "little")
        if not opens_for_writing(flags):
            return
    for argument, folder_argument in _PATHS[call.name].items():
        path = os.fsdecode(_memory(call.thread, call.arguments[argument], _PATH_MAX).partition(b"\0")[0])
        if not os.path.isabs(path):
            folder = _AT_FDCWD if folder_argument is None else ctypes.c_int(call.arguments[folder_argument]).value
            link = "cwd" if folder == _AT_FDCWD else f"fd/{folder}"
            path = os.path.join(os.readlink(f"/proc/{call.thread}/{link}"), path)
        if not (call.name.startswith("mkdir") and os.path.exists(path)):
            yield os.path.normpath(path)


def _memory(thread: int, address: int, size: int) -> bytes:
    descriptor = os.open(f"/proc/{thread}/mem", os.O_RDONLY)
    try:
        return os.pread(descriptor, size, ctypes.c_long(address).value)
    finally:
        os.close(descriptor)


def _state(path: str) -> object:
    with suppress(OSError):
        status = os.stat(path)
        return status.st_ino, status.st_mtime_ns, status.st_size
    return None
