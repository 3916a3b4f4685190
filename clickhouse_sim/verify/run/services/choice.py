"""Decide which services are faulted: those on this machine, unless `--source` says otherwise."""

from __future__ import annotations

import os
import socket
from contextlib import suppress
from functools import cache
from typing import NamedTuple

from clickhouse_sim.verify.options import BadOptions
from clickhouse_sim.verify.run.process.addresses import Address, is_this_machine

_OFF = "=off"
_ENGINES = ("docker.sock", "podman.sock", "containerd.sock")


class Source(NamedTuple):
    """One `--source`. `name` is the address as the user wrote it, and `hosts` are its IP addresses or its path."""

    name: str
    hosts: frozenset[str]
    port: int
    is_faulted: bool

    def matches(self, address: Address) -> bool:
        if address.is_unix:
            return os.path.realpath(address.host) in self.hosts
        if address.port != self.port:
            return False
        return address.host in self.hosts or (address.is_local and any(map(is_this_machine, self.hosts)))

    def is_named(self, service: str) -> bool:
        """Take a name from `name_and_obstacle`."""
        host, _, port = service.rpartition(":")
        if service.startswith("/"):
            return self.matches(Address(socket.AF_UNIX, 0, service))
        with suppress(ValueError):  # a host's name
            return service == self.name or self.matches(Address(socket.AF_INET, 0, host.strip("[]"), int(port)))
        return False


@cache
def parse_source(text: str) -> Source:
    """Take HOST:PORT, a local port or the path of a Unix socket, each with any `=off`. Raises BadOptions."""
    name = text.strip().removesuffix(_OFF)
    is_faulted = name == text.strip()
    if name.startswith("/"):
        return Source(name, frozenset([os.path.realpath(name)]), 0, is_faulted)
    host, _, port = name.rpartition(":")
    if not (port.isascii() and port.isdigit() and 0 < int(port[:6]) < 2**16) or "/" in host or "@" in host:
        # The text is not repeated, because it may be a URL with a password.
        raise BadOptions("--source takes HOST:PORT, a local port or a socket's path, such as db:5432 or 9090=off")
    try:
        found = socket.getaddrinfo(host.strip("[]") or "127.0.0.1", port, type=socket.SOCK_STREAM)
    except (OSError, UnicodeError):
        raise BadOptions(f"--source {name}: the host is unknown. Give the address that the program uses") from None
    return Source(name, frozenset(str(entry[4][0]) for entry in found), int(port), is_faulted)


def name_and_obstacle(address: Address, sources: tuple[str, ...]) -> tuple[str, str]:
    """Return the service's name in reports, and why it is not faulted or an empty string."""
    for source in map(parse_source, reversed(sources)):
        if source.matches(address):
            name = str(address) if address.is_local else source.name  # a host can have several addresses
            return name, "" if source.is_faulted else "--source excludes it"
    if address.is_unix and address.host.endswith(_ENGINES):
        return str(address), "it starts containers, whose connections verify cannot see"
    if not address.is_local:
        return str(address), "it is on another machine; --source with its address faults it"
    return str(address), ""
