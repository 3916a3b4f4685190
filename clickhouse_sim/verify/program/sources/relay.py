"""The relay of one run: a listener on this machine for each service of `--source`. Other services are refused.

The monitor asks `route` while it holds the program's `connect`. A client may read the listener's address from its
socket and use it again, so a listener lives as long as its run. It connects only to the address that the program
asked for.
"""

from __future__ import annotations

import errno
import os
import socket
import struct
import threading
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial

import psutil

from clickhouse_sim.verify.history.traffic import Obstacle, Traffic
from clickhouse_sim.verify.options.source_names import Treatment
from clickhouse_sim.verify.program.confinement.addresses import UNREADABLE, Address
from clickhouse_sim.verify.program.sources.choice import Source, parse_source, source_of, starts_containers
from clickhouse_sim.verify.program.sources.connection import Connection
from clickhouse_sim.verify.program.sources.faults import SourceFaults
from clickhouse_sim.verify.program.sources.refusals import Refusals

_LOOPBACK = "127.0.0.1"
_CONNECT_SECONDS = 3.0
_CLOSE_SECONDS = 1.0
_CREDENTIALS = struct.Struct("iII")  # of SO_PEERCRED: a pid, a user and a group


class Relay:
    """`sources` are the values of `--source`, and `processes` returns those of the program.

    `fixed_ports` maps the values of `--port` and `--native-port` to the ports of this run's cluster.
    """

    def __init__(
        self,
        sources: tuple[str, ...],
        fixed_ports: Mapping[int, int],
        traffic: Traffic,
        faults: SourceFaults,
        processes: Callable[[], list[psutil.Process]],
    ) -> None:
        self._sources = [source for text in sources for source in parse_source(text)]
        self._fixed_ports = fixed_ports
        self._traffic = traffic
        self._faults = faults
        self._refusals = Refusals(sources, processes)
        self._listeners: dict[Address, _Listener] = {}
        self._direct: set[Address] = set()  # the services that are named, but not relayed

    def close(self) -> None:
        """Raises Refused if the program has tried an address that the user did not name."""
        for listener in self._listeners.values():
            listener.close()
        self.await_closed_connections()
        for connection in self._faults.connections():
            connection.cut()
        self._refusals.close()

    def await_closed_connections(self) -> None:
        """Let the services notice that the program has ended, and release its locks and messages."""
        deadline = time.monotonic() + _CLOSE_SECONDS
        for connection in self._faults.connections():
            connection.is_closed.wait(max(0.0, deadline - time.monotonic()))

    def route(self, address: Address) -> bytes | None:
        """See `Route`."""
        if address.is_local and address.port in self._fixed_ports:
            return address.on_loopback(_LOOPBACK, self._fixed_ports[address.port])
        if address in self._direct:
            return b""
        if listener := next((known for known in self._listeners.values() if known.is_at(address)), None):
            return None if self._faults.refuses(listener.name) else b""
        if address not in self._listeners:
            if self._refusals.is_own(address):  # a program's processes may talk to each other, as in PySpark
                return b""
            self._admit(address)
        if listener := self._listeners.get(address):
            return None if self._faults.refuses(listener.name) else listener.replacement
        return b"" if address in self._direct else None

    def _admit(self, address: Address) -> None:
        """Add the address to the `_listeners` or the `_direct` ones, unless its connection must fail."""
        source = None if address == UNREADABLE else source_of(address, self._sources)
        if source is None:
            self._refusals.add(address)
        elif source.treatment is Treatment.REFUSE:
            self._traffic.refused.add(source.name_of(address))
        elif source.treatment is Treatment.OFF:
            self._leave_alone(address, source, Obstacle.EXCLUDED)
        elif starts_containers(address):
            self._leave_alone(address, source, Obstacle.CONTAINERS)
        else:
            self._relay(address, source)

    def _leave_alone(self, address: Address, source: Source, obstacle: Obstacle) -> None:
        self._traffic.services[source.name_of(address)] = obstacle
        self._direct.add(address)

    def _relay(self, address: Address, source: Source) -> None:
        name, traffic = source.name_of(address), self._traffic
        try:
            server = _connect(address)
        except OSError as error:
            if error.errno == errno.EPROTOTYPE:  # a Unix socket for packets
                self._leave_alone(address, source, Obstacle.NO_RELAY)
            else:  # the program may have other addresses, as when it tries ::1 before 127.0.0.1
                traffic.reached.setdefault(source.text, False)
            return
        traffic.reached[source.text] = True
        try:
            self._listeners[address] = _Listener(name, address, server, self._faults, traffic)
        except OSError:
            server.close()
            self._leave_alone(address, source, Obstacle.NO_RELAY)
            return
        traffic.services.setdefault(name, "")
        if source.treatment is Treatment.TCP:
            traffic.not_http.add(name)


class _Listener:
    """Stands in for one service. `server` is the connection for the first client. Raises OSError."""

    def __init__(
        self, name: str, address: Address, server: socket.socket, faults: SourceFaults, traffic: Traffic
    ) -> None:
        self._on_unparsed = partial(traffic.unparsed.add, name)
        self.name, self._address, self._faults = name, address, faults
        self._unused = [server]
        if address.is_unix:
            own_name = address.new_abstract_name()
            self._socket = socket.create_server(own_name, family=socket.AF_UNIX)
            self.replacement = address.with_name(own_name)
        else:
            self._socket = socket.create_server((_LOOPBACK, 0)) if ":" not in address.host else _ipv6_listener()
            self.replacement = address.on_loopback(*self._socket.getsockname()[:2])
        self._own_address = str(Address.parse(self.replacement))
        self._thread = threading.Thread(target=self._accept, name="chsim relay", daemon=True)
        self._thread.start()

    def is_at(self, address: Address) -> bool:
        return str(address) == self._own_address

    def close(self) -> None:
        self._socket.shutdown(socket.SHUT_RDWR)  # it ends `accept`
        self._thread.join()
        self._socket.close()
        for server in self._unused:
            server.close()

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                client = self._socket.accept()[0]
                if not _is_own_user(client):
                    client.close()
                    continue
                server = self._unused.pop() if self._unused else None
                threading.Thread(target=self._serve, args=(client, server), name="chsim relay", daemon=True).start()

    def _serve(self, client: socket.socket, server: socket.socket | None) -> None:
        with client, suppress(OSError):
            self._faults.follow(Connection(self.name, client, server or _connect(self._address), self._on_unparsed))


def _ipv6_listener() -> socket.socket:
    return socket.create_server(("::1", 0), family=socket.AF_INET6)


def _connect(address: Address) -> socket.socket:
    if not address.is_unix:
        server = socket.create_connection((address.host, address.port), _CONNECT_SECONDS)
    else:
        server = socket.socket(socket.AF_UNIX)
        try:
            server.settimeout(_CONNECT_SECONDS)
            server.connect("\0" + address.host[1:] if address.host.startswith("@") else address.host)
        except OSError:
            server.close()
            raise
    server.settimeout(None)
    return server


def _is_own_user(client: socket.socket) -> bool:
    """Any user can reach an abstract socket, and the service would take that user for the one who runs verify."""
    if client.family != socket.AF_UNIX:
        return True
    _, user, _ = _CREDENTIALS.unpack(client.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size))
    return bool(user == os.geteuid())
