"""Let another thread see the system calls with which a program changes files or uses sockets.

A seccomp filter holds each such call until its listener lets it continue (seccomp_unotify(2)). That works for a
program in any language, without privileges and without tracing it. It needs Linux 5.8.

A signal whose handler lacks SA_RESTART, as in Python, makes a held call fail with EINTR. From Linux 5.19, that is
possible only until the listener has received the call. The filter therefore also reports timers that send signals.

A held call is executed only if the listener says so. The other ways to open a connection or to change a file fail as
they do on a system that lacks them, and programs then use the usual calls.
"""

from __future__ import annotations

import ctypes
import errno
import fcntl
import os
import re
import socket
import struct
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from functools import cache

FOREIGN = "foreign"  # the name of any call of another architecture, as from a 32-bit program

_ARCHITECTURES = {"x86_64": 0xC000003E, "aarch64": 0xC00000B7}
_SECCOMP = {"x86_64": 317, "aarch64": 277}
_Numbers = dict[str, tuple[int | None, int | None]]  # of each call, on x86-64 and on AArch64
_FILE_CALLS: _Numbers = {
    "open": (2, None),
    "openat": (257, 56),
    "openat2": (437, 437),
    "creat": (85, None),
    "truncate": (76, 45),
    "mkdir": (83, None),
    "mkdirat": (258, 34),
    "mknod": (133, None),
    "mknodat": (259, 33),
    "symlink": (88, None),
    "symlinkat": (266, 36),
    "link": (86, None),
    "linkat": (265, 37),
    "rename": (82, None),
    "renameat": (264, 38),
    "renameat2": (316, 276),
    "unlink": (87, None),
    "unlinkat": (263, 35),
    "rmdir": (84, None),
    "chmod": (90, None),
    "fchmod": (91, 52),
    "fchmodat": (268, 53),
    "fchmodat2": (452, 452),
    "chown": (92, None),
    "fchown": (93, 55),
    "lchown": (94, None),
    "fchownat": (260, 54),
    "utime": (132, None),
    "utimes": (235, None),
    "futimesat": (261, None),
    "utimensat": (280, 88),
    "setxattr": (188, 5),
    "lsetxattr": (189, 6),
    "fsetxattr": (190, 7),
    "removexattr": (197, 14),
    "lremovexattr": (198, 15),
    "fremovexattr": (199, 16),
}
_LOOKUPS: _Numbers = {
    "stat": (4, None),
    "lstat": (6, None),
    "newfstatat": (262, 79),
    "statx": (332, 291),
    "access": (21, None),
    "faccessat": (269, 48),
    "faccessat2": (439, 439),
}
_OTHER_CALLS: _Numbers = {
    "bind": (49, 200),
    "connect": (42, 203),
    "sendto": (44, 206),
    "sendmsg": (46, 211),
    "sendmmsg": (307, 269),
    "setitimer": (38, 103),
    "timer_settime": (223, 110),
}
_BYPASSES: _Numbers = {
    "io_uring_setup": (425, 425),  # it also fails in Docker's default profile
    "open_by_handle_at": (304, 265),
    "setxattrat": (463, 463),
    "removexattrat": (466, 466),
    "file_setattr": (469, 469),
}
_SEND_FLAGS = {"sendto": 3, "sendmsg": 2, "sendmmsg": 3}  # the argument that can ask for TCP Fast Open
_SENDTO_ADDRESS = 4
_MSG_FASTOPEN = 0x20000000
_X32_CALL = 0x40000000
_WRITE_FLAGS = os.O_WRONLY | os.O_RDWR | os.O_CREAT | os.O_TRUNC
_FLAGS_ARGUMENT = {"open": 1, "openat": 2}

_LOAD, _IF_EQUAL, _IF_ANY_BIT, _RETURN = 0x20, 0x15, 0x45, 0x06
_NUMBER_OFFSET, _ARCHITECTURE_OFFSET, _ARGUMENTS_OFFSET = 0, 4, 16
_ALLOW, _NOTIFY, _FAIL = 0x7FFF0000, 0x7FC00000, 0x00050000
_SET_MODE_FILTER, _SPEC_ALLOW, _NEW_LISTENER, _WAIT_KILLABLE_RECV = 1, 4, 8, 32
_RECEIVE, _SEND, _CONTINUE = 0xC0502100, 0xC0182101, 1
_ID_VALID = 0x80082102  # its first number, which is the only one that Linux 5.8 knows
_ADD_DESCRIPTOR, _SET_DESCRIPTOR = 0x40182103, 1
_PIDFD_OPEN, _PIDFD_GETFD = 434, 438
_NOTIFICATION = struct.Struct("=QIIiIQ6Q")
_PR_SET_NO_NEW_PRIVS = 38
_LIBC = ctypes.CDLL(None, use_errno=True)


def filter_this_thread(*, holds_lookups: bool = False) -> int:
    """Return the listener for this thread and all processes that it starts. Raises OSError.

    Unless the user is root, those processes can no longer gain privileges, as with sudo. With `holds_lookups`, the
    listener also gets the calls that only read a file or its status.
    """
    system = os.uname()
    release = tuple(map(int, re.findall(r"\d+", system.release)[:2]))
    if system.sysname != "Linux" or system.machine not in _ARCHITECTURES or release < (5, 8):
        raise OSError(errno.ENOSYS, "seccomp listeners need Linux 5.8 on x86-64 or AArch64")
    instructions = _instructions(system.machine, holds_lookups=holds_lookups)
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


def uninterruptible_numbers() -> list[int]:
    """Return those of the held calls for which a program does not expect EINTR."""
    return [number for number, name in _names(os.uname().machine).items() if name not in ("connect", *_SEND_FLAGS)]


def _numbered(machine: str, calls: _Numbers) -> dict[int, str]:
    column = list(_ARCHITECTURES).index(machine)
    return {number: name for name, numbers in calls.items() if (number := numbers[column]) is not None}


@cache
def _names(machine: str) -> dict[int, str]:
    return _numbered(machine, _FILE_CALLS | _LOOKUPS | _OTHER_CALLS)


_Instruction = tuple[int, int, int, int]
"""Classic BPF: an operation, how many instructions to skip if it is true and if it is false, and an operand."""


def _instructions(machine: str, *, holds_lookups: bool) -> Iterator[_Instruction]:
    yield _LOAD, 0, 0, _ARCHITECTURE_OFFSET
    yield _IF_EQUAL, 1, 0, _ARCHITECTURES[machine]
    yield _RETURN, 0, 0, _NOTIFY
    yield _LOAD, 0, 0, _NUMBER_OFFSET
    yield _IF_ANY_BIT, 0, 1, _X32_CALL
    yield _RETURN, 0, 0, _FAIL | errno.ENOSYS
    for number in _numbered(machine, _BYPASSES):
        yield _IF_EQUAL, 0, 1, number
        yield _RETURN, 0, 0, _FAIL | errno.ENOSYS
    for number, name in _names(machine).items():
        if holds_lookups or name not in _LOOKUPS:
            decision = list(_decision(name, holds_lookups=holds_lookups))
            yield _IF_EQUAL, 0, len(decision), number
            yield from decision
    yield _RETURN, 0, 0, _ALLOW


def _decision(name: str, *, holds_lookups: bool) -> Iterator[_Instruction]:
    """Yield the instructions for one call, which end it."""
    if name in _SEND_FLAGS:
        yield _LOAD, 0, 0, _ARGUMENTS_OFFSET + 8 * _SEND_FLAGS[name]
        yield _IF_ANY_BIT, 0, 1, _MSG_FASTOPEN
        yield _RETURN, 0, 0, _FAIL | errno.EOPNOTSUPP
    if name == "sendto":  # without an address, this is the usual `send`
        yield _LOAD, 0, 0, _ARGUMENTS_OFFSET + 8 * _SENDTO_ADDRESS
        yield _IF_EQUAL, 0, 3, 0
        yield _LOAD, 0, 0, _ARGUMENTS_OFFSET + 8 * _SENDTO_ADDRESS + 4
        yield _IF_EQUAL, 0, 1, 0
        yield _RETURN, 0, 0, _ALLOW
    elif name in _FLAGS_ARGUMENT and not holds_lookups:
        yield _LOAD, 0, 0, _ARGUMENTS_OFFSET + 8 * _FLAGS_ARGUMENT[name]
        yield _IF_ANY_BIT, 1, 0, os.O_DIRECTORY  # O_TMPFILE names only a folder
        yield _IF_ANY_BIT, 1, 0, _WRITE_FLAGS
        yield _RETURN, 0, 0, _ALLOW
    yield _RETURN, 0, 0, _NOTIFY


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
        self.finish(_connect(duplicate, address))

    def connect_datagrams_to(self, family: int, address: bytes) -> None:
        """As `connect_to`, but the caller's memory stays: getaddrinfo connects to the addresses that it returns."""
        try:
            duplicate = self._duplicate(self.arguments[0])
        except OSError:
            with open(f"/proc/{self.thread}/fdinfo/{self.arguments[0]}", "rb") as lines:
                flags = next(int(line.split()[1], 8) for line in lines if line.startswith(b"flags:"))
            with socket.socket(family, socket.SOCK_DGRAM | flags & os.O_NONBLOCK) as new:
                request = (self._identifier, _SET_DESCRIPTOR, new.fileno(), self.arguments[0], flags & os.O_CLOEXEC)
                fcntl.ioctl(self._listener, _ADD_DESCRIPTOR, struct.pack("=Q4I", *request))
                duplicate = new.detach()
        self.finish(_connect(duplicate, address))

    def succeed(self, result: int) -> None:
        """End the call with this result, without executing it."""
        self._answer(0, 0, result)

    def finish(self, error: int) -> None:
        """End the call with this errno or 0, without executing it."""
        self._answer(-error, 0)

    def resume(self) -> None:
        """Execute the call, unless it has an answer."""
        if not self._is_answered:
            with suppress(OSError):
                self._answer(0, _CONTINUE)

    def close(self) -> None:
        """Refuse the call, unless it has an answer."""
        if not self._is_answered:
            with suppress(OSError):
                self.finish(errno.ECONNREFUSED if self.name in ("connect", FOREIGN) else errno.EPERM)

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

    def _answer(self, error: int, flags: int, result: int = 0) -> None:
        self._is_answered = True
        fcntl.ioctl(self._listener, _SEND, struct.pack("=QqiI", self._identifier, result, error, flags))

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


def _connect(descriptor: int, address: bytes) -> int:
    """Close the descriptor, and return the errno or 0."""
    try:
        return ctypes.get_errno() if _LIBC.connect(descriptor, address, len(address)) else 0
    finally:
        os.close(descriptor)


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
        name = _names(machine)[number]
    call = Call(thread, name, tuple(arguments), listener, identifier)
    try:
        yield call
    finally:
        call.close()
