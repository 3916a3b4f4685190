"""The address in a system call, as Linux lays it out (ip(7), ipv6(7), unix(7))."""

from __future__ import annotations

import ipaddress
import os
import socket
from functools import cache
from typing import NamedTuple

import psutil

from clickhouse_sim.verify.program.confinement.seccomp import Call

LOCALHOST = frozenset(("127.0.0.1", "::1", "0.0.0.0", "::"))  # Linux takes the last two for the first two

_FAMILY_BYTES, _ADDRESS_BYTES = 2, 128
_MAPPED = "::ffff:"  # the JVM reaches IPv4 addresses through IPv6 sockets


class Address(NamedTuple):
    """`family` and `size` are those of the call. A Unix socket has its path or `@name` as `host`, and no port.

    With `is_cluster`, it belongs to the cluster of another run. With `is_datagram`, no connection is made.
    """

    family: int
    size: int
    host: str
    port: int = 0
    is_cluster: bool = False
    is_datagram: bool = False

    @classmethod
    def parse(cls, data: bytes) -> Address | None:
        """Return None if it names no service, and UNREADABLE for an unknown family. A relative path stays so."""
        family = int.from_bytes(data[:_FAMILY_BYTES], "little")
        if family == socket.AF_UNIX:
            name = data[_FAMILY_BYTES:].rstrip(b"\0")
            path = b"@" + name[1:] if name.startswith(b"\0") else name.partition(b"\0")[0]
            return cls(family, len(data), os.fsdecode(path))
        if family in (socket.AF_UNSPEC, socket.AF_NETLINK):
            return None
        if family not in (socket.AF_INET, socket.AF_INET6):
            return UNREADABLE
        padded = data.ljust(24, b"\0")
        host = host_of(family, padded[4:8] if family == socket.AF_INET else padded[8:24])
        return cls(family, len(data), host, int.from_bytes(padded[2:4], "big"))

    def __str__(self) -> str:
        if self.is_unix:
            return self.host
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @property
    def is_unix(self) -> bool:
        return self.family == socket.AF_UNIX

    @property
    def is_local(self) -> bool:
        return self.is_unix or (self != UNREADABLE and _is_this_machine(self.host))

    def on_loopback(self, host: str, port: int) -> bytes:
        """Return the bytes that make the same call reach this port of 127.0.0.1 or ::1."""
        head = self.family.to_bytes(_FAMILY_BYTES, "little") + port.to_bytes(2, "big")
        if self.family == socket.AF_INET:
            data = head + socket.inet_pton(self.family, host)
        else:
            data = head + bytes(4) + socket.inet_pton(self.family, host if ":" in host else _MAPPED + host)
        return data.ljust(self.size, b"\0")

    def new_abstract_name(self) -> bytes:
        """Return a name of a Unix socket that fills the call's address, whose size cannot be changed."""
        size = self.size - _FAMILY_BYTES - 1
        return b"\0" + os.urandom(size).hex()[:size].encode()

    def with_name(self, name: bytes) -> bytes:
        return self.family.to_bytes(_FAMILY_BYTES, "little") + name


UNREADABLE = Address(socket.AF_UNSPEC, 0, "")
"""Stands for the address of a connection that verify could not inspect or redirect."""


def address_of(call: Call, pointer: int, size: int) -> Address | None:
    """Return an address in the caller's memory, with a path that this process can use. See `Address.parse`."""
    address = Address.parse(call.read(pointer, min(size, _ADDRESS_BYTES)))
    if address is None or not address.is_unix or not address.host or address.host.startswith("@"):
        return address
    path = os.path.join(os.readlink(f"/proc/{call.thread}/cwd"), address.host)
    if path.startswith("/proc/self/"):  # a way around the limit on the length of an address
        path = os.path.realpath(path.replace("self", str(call.thread), 1))
    call.check()
    return address._replace(host=path)


def host_of(family: int, packed: bytes) -> str:
    host = socket.inet_ntop(family, packed)
    return host.removeprefix(_MAPPED) if "." in host else host


def _is_this_machine(host: str) -> bool:
    address = ipaddress.ip_address(host)
    return address.is_loopback or address.is_unspecified or host in _own_hosts()


@cache
def _own_hosts() -> set[str]:
    return {entry.address.partition("%")[0] for entries in psutil.net_if_addrs().values() for entry in entries}
