"""Find out from /proc who listens at an address of this machine, and what kind of socket a process has."""

from __future__ import annotations

import os
import socket
import struct
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import NamedTuple

import psutil

from clickhouse_sim.verify.program.confinement.addresses import Address, host_of

_TCP_LISTEN = "0A"
_UNIX_LISTEN = 0x10000  # __SO_ACCEPTCON


class _UnixSocket(NamedTuple):
    inode: int
    type: int
    is_listening: bool
    name: str  # as it was bound, so a path can be relative


def has_listener(address: Address) -> bool:
    """Take a local address. A port that a firewall rule forwards has no listener."""
    return bool(listeners(address))


def is_served_by(processes: Iterable[psutil.Process], address: Address) -> bool:
    """Take a local address. Return True if a connection to it would reach one of these processes."""
    for process in processes:
        with suppress(OSError, psutil.Error):
            inodes = listeners(address, process.cwd())
            if inodes and not inodes.isdisjoint(_sockets_of(process.pid)):
                return True
    return False


def sends_datagrams(thread: int, descriptor: int, family: int) -> bool:
    """Return False if that is unknown."""
    path = f"/proc/{thread}/fd/{descriptor}"
    with suppress(OSError):
        if family != socket.AF_UNIX:
            return os.getxattr(path, "system.sockprotoname").startswith((b"UDP", b"PING", b"RAW"))
        inode = os.stat(path).st_ino
        return any(each.inode == inode and each.type == socket.SOCK_DGRAM for each in _unix_sockets())
    return False


def listeners(address: Address, folder: str = "/") -> set[int]:
    """Return the inodes of the sockets that would get the connection. A relative path is taken to be in `folder`."""
    if address.is_unix:
        receivers = (each for each in _unix_sockets() if each.is_listening or (address.is_datagram and each.name))
        return {each.inode for each in receivers if _is_at(each.name, address, folder)}
    protocol = "udp" if address.is_datagram else "tcp"
    found = [(host, inode) for host, port, inode in _ip_listeners(protocol) if port == address.port]
    hosts = ["::1" if address.host == "::" else address.host, "::"]
    if ":" not in address.host:
        hosts = ["127.0.0.1" if address.host == "0.0.0.0" else address.host, "0.0.0.0", "::"]
    for wanted in hosts:  # in the kernel's order
        if inodes := {inode for host, inode in found if host == wanted}:
            return inodes
    return set()


def _is_at(name: str, address: Address, folder: str) -> bool:
    if name.startswith("@"):  # /proc shows every zero byte as @
        return name.rstrip("@") == address.host.replace("\0", "@").rstrip("@")
    return os.path.realpath(os.path.join(folder, name)) == os.path.realpath(address.host)


def _ip_listeners(protocol: str) -> Iterator[tuple[str, int, int]]:
    """Yield each host, port and inode."""
    for family, table in ((socket.AF_INET, protocol), (socket.AF_INET6, f"{protocol}6")):
        with suppress(FileNotFoundError), open(f"/proc/net/{table}") as lines:
            next(lines)
            for fields in map(str.split, lines):
                if protocol == "tcp" and fields[3] != _TCP_LISTEN:
                    break  # listeners come first, and thousands of connections may follow
                digits, _, port = fields[1].partition(":")
                words = [int(digits[at : at + 8], 16) for at in range(0, len(digits), 8)]
                yield host_of(family, struct.pack(f"={len(words)}I", *words)), int(port, 16), int(fields[9])


def _unix_sockets() -> Iterator[_UnixSocket]:
    with open("/proc/net/unix", "rb") as lines:
        for line in lines:
            fields = os.fsdecode(line).removesuffix("\n").split(None, 7)
            with suppress(IndexError, ValueError):  # the heading, or the rest of a name with a line break
                is_listening = bool(int(fields[3], 16) & _UNIX_LISTEN)
                yield _UnixSocket(int(fields[6]), int(fields[4], 16), is_listening, "".join(fields[7:]))


def _sockets_of(pid: int) -> Iterator[int]:
    for descriptor in os.listdir(f"/proc/{pid}/fd"):
        with suppress(OSError):
            if (link := os.readlink(f"/proc/{pid}/fd/{descriptor}")).startswith("socket:["):
                yield int(link.removeprefix("socket:[").removesuffix("]"))
