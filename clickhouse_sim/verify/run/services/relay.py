"""The relay of one run: a listener on this machine for each service that the program connects to.

The monitor asks `route` while it holds the program's `connect`. A client may read the listener's address from its
socket and use it again, so a listener lives as long as its run. It connects only to the address that the program
asked for.
"""

from __future__ import annotations

import os
import socket
import struct
import threading
import time
from collections.abc import Callable, Mapping
from contextlib import suppress

import psutil

from clickhouse_sim.verify.history.traffic import Traffic
from clickhouse_sim.verify.run.process.addresses import Address
from clickhouse_sim.verify.run.services.choice import name_and_obstacle
from clickhouse_sim.verify.run.services.connection import Connection
from clickhouse_sim.verify.run.services.faults import SourceFaults

_LOOPBACK = "127.0.0.1"
_DNS_PORT = 53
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
        self._sources = sources
        self._fixed_ports = fixed_ports
        self._traffic = traffic
        self._faults = faults
        self._processes = processes
        self._listeners: dict[Address, _Listener] = {}
        self._direct: set[Address] = set()  # those that are not relayed

    def close(self) -> None:
        for listener in self._listeners.values():
            listener.close()
        self.await_closed_connections()
        for connection in self._faults.connections():
            connection.cut()

    def await_closed_connections(self) -> None:
        """Let the services notice that the program has ended, and release its locks and messages."""
        deadline = time.monotonic() + _CLOSE_SECONDS
        for connection in self._faults.connections():
            connection.is_closed.wait(max(0.0, deadline - time.monotonic()))

    def route(self, address: Address) -> bytes | None:
        """See `Route`."""
        if address.is_local and address.port in self._fixed_ports:
            return address.on_loopback(_LOOPBACK, self._fixed_ports[address.port])
        if address.port == _DNS_PORT or address in self._direct:
            return b""
        listener = next((known for known in self._listeners.values() if known.is_at(address)), None)
        replacement = b""
        if listener is None:
            listener = self._listeners.get(address) or self._new_listener(address)
            if listener is None:
                return b""
            replacement = listener.replacement
        return None if self._faults.refuses(listener.name) else replacement

    def _new_listener(self, address: Address) -> _Listener | None:
        if address.is_local and self._is_served_by_program(address):
            self._direct.add(address)
            return None
        name, obstacle = name_and_obstacle(address, self._sources)
        if not obstacle:
            try:
                server = _connect(address)
            except OSError:  # the program must get this error itself, as when it tries ::1 before 127.0.0.1
                return None
            try:
                self._listeners[address] = _Listener(name, address, server, self._faults)
            except OSError as error:
                server.close()
                obstacle = f"verify cannot listen for it ({error.strerror})"
        self._traffic.services[name] = obstacle
        if obstacle:
            self._direct.add(address)
        return self._listeners.get(address)

    def _is_served_by_program(self, address: Address) -> bool:
        """A program's processes may talk to each other, as in multiprocessing or PySpark."""
        for process in self._processes():
            with suppress(psutil.Error):
                # Before psutil 6, the method has a shorter name.
                list_sockets = getattr(process, "net_connections", None) or process.connections
                if address.is_unix:
                    if any(own.laddr == address.host for own in list_sockets("unix")):
                        return True
                elif any(own.laddr and own.laddr.port == address.port for own in list_sockets("tcp")):
                    return True
        return False


class _Listener:
    """Stands in for one service. `server` is the connection for the first client. Raises OSError."""

    def __init__(self, name: str, address: Address, server: socket.socket, faults: SourceFaults) -> None:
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
            self._faults.follow(Connection(self.name, client, server or _connect(self._address)))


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
