"""Restrict a thread and its future threads with Landlock (`linux/landlock.h`)."""

from __future__ import annotations

import ctypes
import os
import struct
import sys
from collections.abc import Iterable

_CREATE_RULESET, _ADD_RULE, _RESTRICT_SELF = 444, 445, 446
_PR_SET_NO_NEW_PRIVS = 38
_EXECUTE, _READ_FILE, _READ_DIR, _RESOLVE_UNIX = 1, 4, 8, 1 << 16
# The number of file rights by the ABI version that added the last. Version 9 adds connecting to Unix sockets by path.
_FILE_RIGHTS = {1: 13, 2: 14, 3: 15, 5: 16, 9: 17}
_TCP, _UDP = 0b0011, 0b1100  # for each, to bind, and to connect or send
_SIGNALS_AND_ABSTRACT_SOCKETS = 0b11
_LIBC = ctypes.CDLL(None, use_errno=True)


def landlock_version() -> int:
    """Return the kernel's ABI version, or 0 if it has no Landlock."""
    if sys.platform != "linux":
        return 0
    try:
        return _call(_CREATE_RULESET, 0, 0, 1)
    except OSError:
        return 0


def restrict(readable: Iterable[str], writable: str, *, listable: Iterable[str] = ()) -> None:
    """Deny all other files, execution, Unix sockets, TCP and UDP, as far as the kernel can. Raises OSError.

    Below a `listable` folder, only the names can be read.
    """
    version = landlock_version()
    if not version:
        return
    rights = (1 << max(count for since, count in _FILE_RIGHTS.items() if since <= version)) - 1
    network = _TCP if version >= 4 else 0
    if version >= 10:
        network |= _UDP
    scopes = _SIGNALS_AND_ABSTRACT_SOCKETS if version >= 6 else 0
    handled = struct.pack("=QQQ", rights, network, scopes)
    ruleset = _call(_CREATE_RULESET, handled, len(handled), 0)
    rules = {path: _READ_DIR for path in listable if os.path.isdir(path)}
    for path in filter(os.path.exists, readable):
        rules[path] = _READ_FILE | _READ_DIR if os.path.isdir(path) else _READ_FILE
    for path, allowed in {**rules, writable: rights & ~(_EXECUTE | _RESOLVE_UNIX)}.items():
        descriptor = os.open(path, os.O_PATH)
        _call(_ADD_RULE, ruleset, 1, struct.pack("=Qi", allowed, descriptor), 0)
        if not path.startswith("/proc/"):  # there, the rule would be lost with its inode
            os.close(descriptor)
    _LIBC.prctl(*map(ctypes.c_long, (_PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)))
    _call(_RESTRICT_SELF, ruleset, 0)
    os.close(ruleset)


def _call(*arguments: int | bytes) -> int:
    typed = [ctypes.c_long(each) if isinstance(each, int) else each for each in arguments]
    result: int = _LIBC.syscall(*typed)
    if result < 0:
        raise OSError(ctypes.get_errno(), f"Landlock: {os.strerror(ctypes.get_errno())}")
    return result
