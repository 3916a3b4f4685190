"""Let another thread see the system calls with which a program changes files or uses sockets.

A seccomp filter holds each such call until its listener lets it continue (seccomp_unotify(2)). That works for a
program in any language, without privileges and without tracing it. It needs Linux 5.8.
"""

from __future__ import annotations

import ctypes
import errno
import fcntl
import os
import re
import struct
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import NamedTuple

_ARCHITECTURES = {"x86_64": 0xC000003E, "aarch64": 0xC00000B7}
_SECCOMP = {"x86_64": 317, "aarch64": 277}
_NUMBERS = {
    "x86_64": {
        "open": 2,
        "connect": 42,
        "bind": 49,
        "rename": 82,
        "mkdir": 83,
        "creat": 85,
        "link": 86,
        "unlink": 87,
        "symlink": 88,
        "openat": 257,
        "mkdirat": 258,
        "unlinkat": 263,
        "renameat": 264,
        "linkat": 265,
        "symlinkat": 266,
        "renameat2": 316,
    },
    "aarch64": {
        "mkdirat": 34,
        "unlinkat": 35,
        "symlinkat": 36,
        "linkat": 37,
        "renameat": 38,
        "openat": 56,
        "bind": 200,
        "connect": 203,
        "renameat2": 276,
    },
}
_FLAGS_ARGUMENT = {"open": 1, "openat": 2}
# io_uring_setup and openat2 would bypass the filter. Their callers fall back to the calls above, as on an old kernel.
_HIDDEN = (425, 437)

_LOAD, _IF_EQUAL, _IF_ANY_BIT, _RETURN = 0x20, 0x15, 0x45, 0x06
_NUMBER_OFFSET, _ARCHITECTURE_OFFSET, _ARGUMENTS_OFFSET = 0, 4, 16
_ALLOW, _NOTIFY, _FAIL = 0x7FFF0000, 0x7FC00000, 0x00050000
_SET_MODE_FILTER, _SPEC_ALLOW, _NEW_LISTENER = 1, 4, 8
_RECEIVE, _SEND, _CONTINUE = 0xC0502100, 0xC0182101, 1
_NOTIFICATION = struct.Struct("=QIIiIQ6Q")
_PR_SET_NO_NEW_PRIVS = 38
_LIBC = ctypes.CDLL(None, use_errno=True)


class Call(NamedTuple):
    thread: int
    name: str
    arguments: tuple[int, ...]


def filter_this_thread() -> int:
    """Return the listener for this thread and all processes that it starts. Raises OSError.

    Unless the user is root, those processes can no longer gain privileges, as with sudo.
    """
    system = os.uname()
    release = tuple(map(int, re.findall(r"\d+", system.release)[:2]))
    if system.sysname != "Linux" or system.machine not in _NUMBERS or release < (5, 8):
        raise OSError(errno.ENOSYS, "seccomp listeners need Linux 5.8 on x86-64 or AArch64")
    code = b"".join(struct.pack("=HBBI", *instruction) for instruction in _instructions(system.machine))
    buffer = ctypes.create_string_buffer(code, len(code))
    program = struct.pack("HP", len(code) // 8, ctypes.addressof(buffer))
    arguments = [*map(ctypes.c_long, (_SECCOMP[system.machine], _SET_MODE_FILTER, _SPEC_ALLOW | _NEW_LISTENER))]
    listener: int = _LIBC.syscall(*arguments, program)
    if listener < 0 and ctypes.get_errno() == errno.EACCES:
        _LIBC.prctl(*map(ctypes.c_long, (_PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)))
        listener = _LIBC.syscall(*arguments, program)
    if listener < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return listener


def _instructions(machine: str) -> Iterator[tuple[int, int, int, int]]:
    """Yield classic BPF: an operation, how many instructions to skip if it is true and if it is false, an operand."""
    yield _LOAD, 0, 0, _ARCHITECTURE_OFFSET
    yield _IF_EQUAL, 1, 0, _ARCHITECTURES[machine]
    yield _RETURN, 0, 0, _ALLOW
    yield _LOAD, 0, 0, _NUMBER_OFFSET
    for number in _HIDDEN:
        yield _IF_EQUAL, 0, 1, number
        yield _RETURN, 0, 0, _FAIL | errno.ENOSYS
    for name, number in _NUMBERS[machine].items():
        if name in _FLAGS_ARGUMENT:
            yield _IF_EQUAL, 0, 5, number
            yield _LOAD, 0, 0, _ARGUMENTS_OFFSET + 8 * _FLAGS_ARGUMENT[name]
            yield _IF_ANY_BIT, 2, 0, os.O_DIRECTORY  # O_TMPFILE names only a folder
            yield _IF_ANY_BIT, 0, 1, os.O_WRONLY | os.O_RDWR | os.O_CREAT
            yield _RETURN, 0, 0, _NOTIFY
            yield _RETURN, 0, 0, _ALLOW
        else:
            yield _IF_EQUAL, 0, 1, number
            yield _RETURN, 0, 0, _NOTIFY
    yield _RETURN, 0, 0, _ALLOW


@contextmanager
def held_call(listener: int) -> Iterator[Call]:
    """Yield the next call, which continues after the `with` block. Raises OSError if a signal has ended it."""
    notification = bytearray(_NOTIFICATION.size)
    fcntl.ioctl(listener, _RECEIVE, notification)
    identifier, thread, _, number, _, _, *arguments = _NOTIFICATION.unpack(notification)
    try:
        name = next(name for name, known in _NUMBERS[os.uname().machine].items() if known == number)
        yield Call(thread, name, tuple(arguments))
    finally:
        with suppress(OSError):
            fcntl.ioctl(listener, _SEND, struct.pack("=QqiI", identifier, 0, 0, _CONTINUE))
