"""Read what a held system call is about to do to which file."""

from __future__ import annotations

import ctypes
import errno
import os
import struct
from enum import Enum, auto
from typing import NamedTuple

from clickhouse_sim.verify.program.confinement.seccomp import Call, opens_for_writing

_AT_FDCWD, _AT_SYMLINK_NOFOLLOW, _AT_REMOVEDIR, _AT_SYMLINK_FOLLOW = -100, 0x100, 0x200, 0x400
_RESOLVE_IN_ROOT = 0x10
_PATH_MAX = 4096
_MOST_LINKS = 40
_EXCLUSIVE = os.O_CREAT | os.O_EXCL


class Kind(Enum):
    WRITE = auto()  # an open that can create or change the file, also through a memory mapping
    TRUNCATE = auto()
    CREATE = auto()  # a folder, a symbolic link or a special file
    LINK = auto()
    MOVE = auto()
    REMOVE = auto()
    ATTRIBUTES = auto()
    READ = auto()  # any other open
    STAT = auto()


class Change(NamedTuple):
    """Paths are absolute and free of symbolic links. `flags` are those of the call.

    A link or a move has its new name in `path`, and the old one in `source`.
    """

    kind: Kind
    path: str
    flags: int = 0
    source: str = ""

    @property
    def is_exclusive(self) -> bool:
        return self.kind is Kind.WRITE and self.flags & _EXCLUSIVE == _EXCLUSIVE

    @property
    def appends(self) -> bool:
        return self.kind is Kind.WRITE and self.flags & (os.O_APPEND | os.O_TRUNC) == os.O_APPEND


class _Signature(NamedTuple):
    """Which arguments hold a call's operands. `follows` concerns a symbolic link at the end of the first path."""

    kind: Kind
    folder: int | None
    path: int | None
    flags: int | None = None
    follows: bool = True
    target: tuple[int | None, int] | None = None  # the folder and path of the new name


SIGNATURES = {
    "open": _Signature(Kind.WRITE, None, 0, 1),
    "openat": _Signature(Kind.WRITE, 0, 1, 2),
    "openat2": _Signature(Kind.WRITE, 0, 1),
    "creat": _Signature(Kind.WRITE, None, 0),
    "truncate": _Signature(Kind.TRUNCATE, None, 0),
    **dict.fromkeys(("mkdir", "mknod"), _Signature(Kind.CREATE, None, 0, follows=False)),
    **dict.fromkeys(("mkdirat", "mknodat"), _Signature(Kind.CREATE, 0, 1, follows=False)),
    "symlink": _Signature(Kind.CREATE, None, 1, follows=False),
    "symlinkat": _Signature(Kind.CREATE, 1, 2, follows=False),
    "link": _Signature(Kind.LINK, None, 0, follows=False, target=(None, 1)),
    "linkat": _Signature(Kind.LINK, 0, 1, 4, follows=False, target=(2, 3)),
    "rename": _Signature(Kind.MOVE, None, 0, follows=False, target=(None, 1)),
    "renameat": _Signature(Kind.MOVE, 0, 1, follows=False, target=(2, 3)),
    "renameat2": _Signature(Kind.MOVE, 0, 1, 4, follows=False, target=(2, 3)),
    **dict.fromkeys(("unlink", "rmdir"), _Signature(Kind.REMOVE, None, 0, follows=False)),
    "unlinkat": _Signature(Kind.REMOVE, 0, 1, 2, follows=False),
    **dict.fromkeys(
        ("chmod", "chown", "utime", "utimes", "setxattr", "removexattr"), _Signature(Kind.ATTRIBUTES, None, 0)
    ),
    **dict.fromkeys(("lchown", "lsetxattr", "lremovexattr"), _Signature(Kind.ATTRIBUTES, None, 0, follows=False)),
    **dict.fromkeys(("fchmod", "fchown", "fsetxattr", "fremovexattr"), _Signature(Kind.ATTRIBUTES, 0, None)),
    **dict.fromkeys(("fchmodat", "futimesat"), _Signature(Kind.ATTRIBUTES, 0, 1)),
    **dict.fromkeys(("fchmodat2", "utimensat"), _Signature(Kind.ATTRIBUTES, 0, 1, 3)),
    "fchownat": _Signature(Kind.ATTRIBUTES, 0, 1, 4),
    **dict.fromkeys(("stat", "lstat", "access"), _Signature(Kind.STAT, None, 0)),
    **dict.fromkeys(("newfstatat", "statx", "faccessat", "faccessat2"), _Signature(Kind.STAT, 0, 1)),
}


class Hidden(Exception):
    """This process cannot tell which file the caller means."""


def change_of(call: Call) -> Change | None:
    """Return None for the `stat` of an open file. Raises Hidden, or OSError if the call is invalid or has ended."""
    try:
        change = _decoded(call, SIGNATURES[call.name])
    except PermissionError:
        raise Hidden from None
    call.check()
    return change


def check_view(thread: int) -> None:
    """Raise Hidden after a chroot or in another mount namespace, where a path means another file."""
    for link in ("root", "ns/mnt"):
        if os.readlink(f"/proc/{thread}/{link}") != os.readlink(f"/proc/self/{link}"):
            raise Hidden


def resolved(path: str, thread: int, *, follows: bool, start: str = "") -> str:
    """As `os.path.realpath`, but /proc/self is the caller's, as in /dev/stdout. `start` is a real path."""
    done, names, links = start, path.split("/")[::-1], 0
    while names:
        name = names.pop()
        if name == "..":
            done = done.rpartition("/")[0]
        elif done == "/proc" and name in ("self", "thread-self"):
            done += f"/{thread}"
        elif name not in ("", "."):
            if not ((follows or any(names)) and os.path.islink(f"{done}/{name}")):
                done += f"/{name}"
                continue
            if (links := links + 1) > _MOST_LINKS:
                raise OSError(errno.ELOOP, os.strerror(errno.ELOOP))
            target = os.readlink(f"{done}/{name}")
            names += reversed(target.split("/"))
            if target.startswith("/"):
                done = ""
    return done or "/"


def _decoded(call: Call, signature: _Signature) -> Change | None:
    kind, follows = signature.kind, signature.follows
    flags = 0 if signature.flags is None else ctypes.c_int(call.arguments[signature.flags]).value
    name = _name(call, signature.path)
    if call.name == "creat":
        flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC
    elif call.name == "rmdir":
        flags = _AT_REMOVEDIR
    elif call.name == "openat2":
        flags, _, resolution = struct.unpack("=3Q", call.read(call.arguments[2], 24).ljust(24, b"\0"))
        if resolution & _RESOLVE_IN_ROOT:
            name = name.lstrip("/")
    if kind is Kind.WRITE:
        follows = not (flags & os.O_NOFOLLOW or flags & _EXCLUSIVE == _EXCLUSIVE)
        if not opens_for_writing(flags):
            kind = Kind.READ
    elif kind is Kind.LINK:
        follows = bool(flags & _AT_SYMLINK_FOLLOW)
    elif kind is Kind.ATTRIBUTES and flags & _AT_SYMLINK_NOFOLLOW:
        follows = False
    if not name and kind not in (Kind.ATTRIBUTES, Kind.LINK):  # only these can mean a descriptor by that
        return None
    path = _path(call, signature.folder, name, follows=follows)
    if signature.target is None:
        return Change(kind, path, flags)
    folder, target = signature.target
    return Change(kind, _path(call, folder, _name(call, target), follows=False), flags, path)


def _name(call: Call, argument: int | None) -> str:
    if argument is None or not call.arguments[argument]:
        return ""
    return os.fsdecode(call.read(call.arguments[argument], _PATH_MAX).partition(b"\0")[0])


def _path(call: Call, folder_argument: int | None, name: str, *, follows: bool) -> str:
    if name.startswith("/"):
        return resolved(name, call.thread, follows=follows)
    folder = _AT_FDCWD if folder_argument is None else ctypes.c_int(call.arguments[folder_argument]).value
    link = f"/proc/{call.thread}/{'cwd' if folder == _AT_FDCWD else f'fd/{folder}'}"
    start = os.readlink(link)
    if not start.startswith("/"):  # as for a pipe
        return link
    return resolved(name, call.thread, follows=follows, start=start.removesuffix("/"))
