"""Read the values of `--source`, and find the one that names an address."""

from __future__ import annotations

import os
import re
import socket
from collections.abc import Iterable
from contextlib import suppress
from functools import cache
from itertools import product
from string import Template
from typing import NamedTuple
from urllib.parse import parse_qs, urlsplit

from clickhouse_sim.verify.options.errors import BadOptions
from clickhouse_sim.verify.options.source_names import SYNTAX, Treatment, names_in, without_suffix
from clickhouse_sim.verify.program.confinement.addresses import LOCALHOST, Address

ANY = "*"
# HTTP, the native protocol, MySQL, PostgreSQL, replication, the PROXY protocol, gRPC and Keeper, also with TLS.
CLICKHOUSE_PORTS = frozenset((8123, 8443, 9000, 9440, 9004, 9005, 9009, 9010, 9011, 9100, 9181, 9281, 9234))

_ENGINES = ("docker.sock", "podman.sock", "containerd.sock")
_PROXY_VARIABLES = ("http_proxy", "https_proxy", "all_proxy", "HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY")


class Source(NamedTuple):
    """One address of the `--source` with the value `text`.

    `host` is a name, an IP address, ANY, a socket's path, or empty for this machine. The `port` 0 stands for any.
    """

    text: str
    host: str
    port: int
    treatment: Treatment

    @property
    def is_unix(self) -> bool:
        return self.host.startswith(("/", "@"))

    @property
    def is_wildcard(self) -> bool:
        return not self.is_unix and (self.host == ANY or not self.port)

    def matches(self, address: Address) -> bool:
        if self.is_unix or address.is_unix:
            return self.is_unix == address.is_unix and _real_name(self.host) == _real_name(address.host)
        return self.port in (0, address.port) and self.has_host(address)

    def has_host(self, address: Address) -> bool:
        if self.host == ANY:
            return True
        if not self.host:
            return address.is_local
        hosts = ip_addresses(self.host)
        if address.host not in hosts and not address.is_local:  # a name may have other addresses by now
            hosts.update(_look_up(self.host))
        return address.host in hosts or (address.host in LOCALHOST and not hosts.isdisjoint(LOCALHOST))

    def name_of(self, address: Address) -> str:
        """Return the service's name in reports. A host can have several addresses."""
        if address.is_local or self.host == ANY:
            return str(address)
        return str(address._replace(host=self.host))


def parse_source(text: str) -> list[Source]:
    """Return the addresses of one `--source`. Raises BadOptions."""
    target, treatment = without_suffix(text)
    if not target.startswith(("/", "@")):
        try:
            target = Template(target).substitute(os.environ)
        except KeyError as missing:
            raise BadOptions(
                f"--source uses ${missing.args[0]}, which is not set. Export it, or give the address itself"
            ) from None
        except ValueError:
            raise BadOptions(SYNTAX) from None
    return [_source(text, name, treatment) for name in names_in(target)]


def source_of(address: Address, sources: Iterable[Source]) -> Source | None:
    """An exact name wins over a wildcard, and then the last one. No wildcard covers ClickHouse or a proxy."""
    matching = [source for source in sources if source.matches(address)]
    if exact := [source for source in matching if not source.is_wildcard]:
        return exact[-1]
    if matching and not (looks_like_clickhouse(address) or proxy_variable(address)):
        return matching[-1]
    return None


def check_apart(sources: Iterable[str], servers: Iterable[str]) -> None:
    """Raise BadOptions if `--source` would let the program reach a server of `--against` past verify's proxy."""
    allowed = [each for text in sources for each in parse_source(text) if each.treatment is not Treatment.REFUSE]
    for source, url in product(allowed, servers):
        with suppress(ValueError):  # the backend reports an invalid URL
            server = urlsplit(url.strip() if "://" in url else f"//{url.strip()}")
            ports = {server.port} if server.port else {80, 443, *CLICKHOUSE_PORTS}
            ports.update(map(int, parse_qs(server.query).get("native_port", ())))
            addresses = (Address(socket.AF_INET, 0, host) for host in ip_addresses(server.hostname or ""))
            if not source.is_unix and source.port in (0, *ports) and any(map(source.has_host, addresses)):
                raise BadOptions(
                    f"--source {source.text} covers a server of --against, which the program must reach through "
                    "$CLICKHOUSE_URL. Name only the ports of other services"
                )


def looks_like_clickhouse(address: Address) -> bool:
    return address.is_cluster or address.port in CLICKHOUSE_PORTS


def starts_containers(address: Address) -> bool:
    return address.is_unix and address.host.endswith(_ENGINES)


def proxy_variable(address: Address) -> str:
    """Return the variable that names this address as a proxy, or an empty string."""
    for variable in _PROXY_VARIABLES:
        with suppress(BadOptions):
            names = names_in(os.environ.get(variable, ""))
            if any(_source("", name, Treatment.OFF).matches(address) for name in names):
                return variable
    return ""


@cache
def ip_addresses(host: str) -> set[str]:
    """Return those that the host is known to have, which may be none."""
    return _look_up(host)


def _look_up(host: str) -> set[str]:
    try:
        return {str(entry[4][0]) for entry in socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)}
    except (OSError, UnicodeError):
        return set()


def _source(text: str, name: str, treatment: Treatment) -> Source:
    if name.startswith(("/", "@")):
        return Source(text, name, 0, treatment)
    host, _, port = name.rpartition(":")
    host = host.strip("[]")
    is_number = port.isascii() and port.isdigit() and 0 < int(port[:6]) < 2**16
    if not (is_number or (host and port == ANY)) or not re.fullmatch(r"[\w.:%-]*|\*", host):
        raise BadOptions(SYNTAX)
    if treatment is not Treatment.REFUSE:  # without a network, the host of telemetry is unknown to the program too
        if host == ANY:
            raise BadOptions(
                f"--source {name} would let the program reach any machine. Name the host, or add =refuse"
            )
        if host and not ip_addresses(host):
            raise BadOptions(f"--source {name}: the host is unknown. Give the address that the program uses")
    return Source(text, host, int(port) if is_number else 0, treatment)


def _real_name(name: str) -> str:
    return name if name.startswith("@") else os.path.realpath(name)
