"""Let another thread see the system calls with which a program changes files or uses sockets.

A seccomp filter holds each such call until its listener lets it continue (seccomp_unotify(2)). That works for a
program in any language, without privileges and without tracing it. It needs Linux 5.8.

A signal whose handler lacks SA_RESTART, as in Python, makes a held call fail with EINTR. From Linux 5.19, that is
possible only until the listener has received the call. The filter therefore also reports timers that send signals.

A `connect` is executed only if the listener says so. The other ways to open a connection fail as they do on a system
that lacks them, and clients then use `connect`.
"""

from __future__ import annotations

import ctypes
import errno
import fcntl
import os
import re
import struct
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace

FOREIGN = "foreign"  # the name of any call of another architecture, as from a 32-bit program

_ARCHITECTURES = {"x86_64": 0xC000003E, "aarch64": 0xC00000B7}
_SECCOMP = {"x86_64": 317, "aarch64": 277}
_NUMBERS = {
    "x86_64": {
        "open": 2,
        "setitimer": 38,
        "connect": 42,
        "bind": 49,
        "rename": 82,
        "mkdir": 83,
        "creat": 85,
        "link": 86,
        "unlink": 87,
        "symlink": 88,
        "timer_settime": 223,
        "openat": 257,
        "mkdirat": 258,
        "unlinkat": 263,
        "renameat": 264,
        "linkat": 265,
        "symlinkat": 266,
        "renameat2": 316,
        "openat2": 437,
    },
    "aarch64": {
        "mkdirat": 34,
        "unlinkat": 35,
        "symlinkat": 36,
        "linkat": 37,
        "renameat": 38,
        "openat": 56,
        "setitimer": 103,
        "timer_settime": 110,
        "bind": 200,
        "connect": 203,
        "renameat2": 276,
        "openat2": 437,
    },
}
# By the numbers of sendto, sendmsg and sendmmsg, the argument that can ask for TCP Fast Open.
_SEND_FLAGS = {"x86_64": {44: 3, 46: 2, 307: 3}, "aarch64": {206: 3, 211: 2, 269: 3}}
_MSG_FASTOPEN = 0x20000000
_X32_CALL = 0x40000000
_GUARDED = ("connect", FOREIGN)
_WRITE_FLAGS = os.O_WRONLY | os.O_RDWR | os.O_CREAT
_FLAGS_ARGUMENT = {"open": 1, "openat": 2}
_IO_URING_SETUP = 425  # it would bypass the filter, and fails as in Docker's default profile

_LOAD, _IF_EQUAL, _IF_ANY_BIT, _RETURN = 0x20, 0x15, 0x45, 0x06
_NUMBER_OFFSET, _ARCHITECTURE_OFFSET, _ARGUMENTS_OFFSET = 0, 4, 16
_ALLOW, _NOTIFY, _FAIL = 0x7FFF0000, 0x7FC00000, 0x00050000
_SET_MODE_FILTER, _SPEC_ALLOW, _NEW_LISTENER, _WAIT_KILLABLE_RECV = 1, 4, 8, 32
_RECEIVE, _SEND, _CONTINUE = 0xC0502100, 0xC0182101, 1
_ID_VALID = 0x80082102  # its first number, which is the only one that Linux 5.8 knows
_PIDFD_OPEN, _PIDFD_GETFD = 434, 438
_NOTIFICATION = struct.Struct("=QIIiIQ6Q")
_PR_SET_NO_NEW_PRIVS = 38
_LIBC = ctypes.CDLL(None, use_errno=True)


def filter_this_thread(*, only_connections: bool = False) -> int:
    """Return the listener for this thread and all processes that it starts. Raises OSError.

    Unless the user is root, those processes can no longer gain privileges, as with sudo.
    """
    system = os.uname()
    release = tuple(map(int, re.findall(r"\d+", system.release)[:2]))
    if system.sysname != "Linux" or system.machine not in _NUMBERS or release < (5, 8):
        raise OSError(errno.ENOSYS, "seccomp listeners need Linux 5.8 on x86-64 or AArch64")
    instructions = _instructions(system.machine, only_connections=only_connections)
    code = b"".join(struct.pack("=HBBI", *instruction) for instruction in instructions)
    buffer = ctypes.create_string_buffer(code, len(code))
    program = struct.pack("HP", len(code) // 8, ctypes.addressof(buffer))

    def install(flags: int) -> int:
        arguments = map(ctypes.c_long, (_SECCOMP[system.machine], _SET_MODE_FILTER, flags))
        return int(_LIBC.syscall(*arguments, program))

    flags = _SPEC_ALLOW | _NEW_LISTENER
    if release >= (5, 19):
        flags |= _WAIT_KILLABLE_RECV
    listener = install(flags)
    if listener < 0 and ctypes.get_errno() == errno.EACCES:
        _LIBC.prctl(*map(ctypes.c_long, (_PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)))
        listener = install(flags)
    if listener < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return listener


def opens_for_writing(flags: int) -> bool:
    """Apply the filter's rule to the flags of openat2, which are in memory that a filter cannot read."""
    return bool(flags & _WRITE_FLAGS) and not flags & os.O_DIRECTORY


def _instructions(machine: str, *, only_connections: bool) -> Iterator[tuple[int, int, int, int]]:
    """Yield classic BPF: an operation, how many instructions to skip if it is true and if it is false, an operand."""
    yield _LOAD, 0, 0, _ARCHITECTURE_OFFSET
    yield _IF_EQUAL, 1, 0, _ARCHITECTURES[machine]
    yield _RETURN, 0, 0, _NOTIFY
    yield _LOAD, 0, 0, _NUMBER_OFFSET
    yield _IF_ANY_BIT, 1, 0, _X32_CALL
    yield _IF_EQUAL, 0, 1, _IO_URING_SETUP
    yield _RETURN, 0, 0, _FAIL | errno.ENOSYS
    for number, argument in _SEND_FLAGS[machine].items():
        yield _IF_EQUAL, 0, 4, number
        yield _LOAD, 0, 0, _ARGUMENTS_OFFSET + 8 * argument
        yield _IF_ANY_BIT, 0, 1, _MSG_FASTOPEN
        yield _RETURN, 0, 0, _FAIL | errno.EOPNOTSUPP
        yield _RETURN, 0, 0, _ALLOW
    for name, number in _NUMBERS[machine].items():
        if only_connections and name != "connect":
            continue
        if name in _FLAGS_ARGUMENT:
            yield _IF_EQUAL, 0, 5, number
            yield _LOAD, 0, 0, _ARGUMENTS_OFFSET + 8 * _FLAGS_ARGUMENT[name]
            yield _IF_ANY_BIT, 2, 0, os.O_DIRECTORY  # O_TMPFILE names only a folder
            yield _IF_ANY_BIT, 0, 1, _WRITE_FLAGS
            yield _RETURN, 0, 0, _NOTIFY
            yield _RETURN, 0, 0, _ALLOW
        else:
            yield _IF_EQUAL, 0, 1, number
            yield _RETURN, 0, 0, _NOTIFY
    yield _RETURN, 0, 0, _ALLOW


@dataclass(slots=True)
class Call:
    """A call that waits for its answer. Methods raise OSError once its thread has ended.

    Another thread can then get the same id. So what was read about `thread` counts only after a `check`.
    """

    thread: int
    name: str
    arguments: tuple[int, ...]
    _listener: int
    _identifier: int
    _is_answered: bool = False

    def check(self) -> None:
        fcntl.ioctl(self._listener, _ID_VALID, struct.pack("=Q", self._identifier))

    def read(self, address: int, size: int) -> bytes:
        with self._memory(os.O_RDONLY) as memory:
            data = os.pread(memory, size, ctypes.c_long(address).value)
        self.check()
        return data

    def connect_to(self, address: bytes) -> None:
        """Let a `connect` reach another address of the same family and size.

        This connects a duplicate of the caller's socket. A new socket, as from SECCOMP_IOCTL_NOTIF_ADDFD, would lack
        the caller's options and its registration with epoll.
        """
        try:
            duplicate = self._duplicate(self.arguments[0])
        except OSError:  # Docker allows that only with CAP_SYS_PTRACE, and other sandboxes lack the call
            with self._memory(os.O_WRONLY) as memory:
                os.pwrite(memory, address, ctypes.c_long(self.arguments[1]).value)
            self.resume()
            return
        try:
            error = ctypes.get_errno() if _LIBC.connect(duplicate, address, len(address)) else 0
        finally:
            os.close(duplicate)
        self.finish(error)

    def finish(self, error: int) -> None:
        """End the call with this errno or 0, without executing it."""
        self._answer(-error, 0)

    def resume(self) -> None:
        """Execute the call, unless it has an answer."""
        if not self._is_answered:
            with suppress(OSError):
                self._answer(0, _CONTINUE)

    def close(self) -> None:
        """Answer unless that is done: refuse a call that may open a connection, and execute any other."""
        if self.name not in _GUARDED:
            self.resume()
        elif not self._is_answered:
            with suppress(OSError):
                self.finish(errno.ECONNREFUSED)

    def hand_over(self, answer: Callable[[Call], None]) -> None:
        """Let another thread take its time to `answer`, and then `close` the call."""
        call = replace(self, _listener=os.dup(self._listener))

        def run() -> None:
            try:
                answer(call)
            finally:
                call.close()
                os.close(call._listener)

        threading.Thread(target=run, name="chsim call", daemon=True).start()
        self._is_answered = True

    def _answer(self, error: int, flags: int) -> None:
        self._is_answered = True
        fcntl.ioctl(self._listener, _SEND, struct.pack("=QqiI", self._identifier, 0, error, flags))

    @contextmanager
    def _memory(self, mode: int) -> Iterator[int]:
        descriptor = os.open(f"/proc/{self.thread}/mem", mode)
        try:
            self.check()
            yield descriptor
        finally:
            os.close(descriptor)

    def _duplicate(self, descriptor: int) -> int:
        with open(f"/proc/{self.thread}/status", "rb") as status:
            pid = next(int(line.split()[1]) for line in status if line.startswith(b"Tgid:"))
        process = _system_call(_PIDFD_OPEN, pid, 0)
        try:
            self.check()
            return _system_call(_PIDFD_GETFD, process, descriptor, 0)
        finally:
            os.close(process)


def _system_call(*arguments: int) -> int:
    result = int(_LIBC.syscall(*map(ctypes.c_long, arguments)))
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result


@contextmanager
def held_call(listener: int) -> Iterator[Call]:
    """Yield the next call, and `close` it after the `with` block. Raises OSError if a signal has ended it."""
    notification = bytearray(_NOTIFICATION.size)
    fcntl.ioctl(listener, _RECEIVE, notification)
    identifier, thread, _, number, architecture, _, *arguments = _NOTIFICATION.unpack(notification)
    machine, name = os.uname().machine, FOREIGN
    if architecture == _ARCHITECTURES[machine]:
        name = next(name for name, known in _NUMBERS[machine].items() if known == number)
    call = Call(thread, name, tuple(arguments), listener, identifier)
    try:
        yield call
    finally:
        call.close()
