"""The loopback ports of the proxy."""

from __future__ import annotations

import socket
import threading
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing, suppress

from clickhouse_sim.cluster.client_ports import listen
from clickhouse_sim.cluster.settings import LOOPBACK
from clickhouse_sim.endpoints.tls import Tls, accepting
from clickhouse_sim.verify.backends.proxy.protocols.http import serve_http
from clickhouse_sim.verify.backends.proxy.protocols.native import serve_native
from clickhouse_sim.verify.backends.proxy.protocols.request import Handler, Wire, readable

_Serve = Callable[[Wire, Handler, str], None]


class Proxy:
    """Has a port of each protocol for each server, and under an empty name for the load balancer."""

    def __init__(self, servers: Sequence[str], port: int = 0, native_port: int = 0, tls: Tls | None = None) -> None:
        """Raises ClusterError."""
        self._handler: Handler | None = None
        self._clients: set[Wire] = set()
        self._routes: dict[Wire, tuple[_Serve, str]] = {}
        self.ports: dict[str, int] = {}
        self.native_ports: dict[str, int] = {}
        with ExitStack() as stack:
            for name in ("", *servers):
                for ports, serve, wanted, option in (
                    (self.ports, serve_http, port, "--port"),
                    (self.native_ports, serve_native, native_port, "--native-port"),
                ):
                    listener = stack.enter_context(accepting(tls, listen(LOOPBACK, 0 if name else wanted, option)))
                    listener.setblocking(False)
                    self._routes[Wire(listener)], ports[name] = (serve, name), listener.getsockname()[1]
            self._stop, self._stopped = (Wire(stack.enter_context(end)) for end in socket.socketpair())
            self._sockets = stack.pop_all()
        self._thread = threading.Thread(target=self._accept, name="chsim proxy", daemon=True)
        self._thread.start()

    def use(self, handler: Handler | None) -> None:
        """Disconnect all clients, and pass later ones to this handler."""
        self._handler = handler
        for client in list(self._clients):
            client.shut_down()

    def close(self) -> None:
        self._stop.shut_down()
        self._thread.join()
        self.use(None)
        self._sockets.close()

    def _accept(self) -> None:
        while self._stopped not in (ready := readable([self._stopped, *self._routes])):
            for listener in ready:
                with suppress(OSError):  # the client has already gone
                    client = Wire(listener.socket.accept()[0])
                    client.socket.setblocking(True)
                    if client.socket.family == socket.AF_INET:  # a TLS client arrives through a socket pair
                        client.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                    threading.Thread(target=self._serve, args=(client, *self._routes[listener]), daemon=True).start()

    def _serve(self, client: Wire, serve: _Serve, server: str) -> None:
        with closing(client):
            if not (handler := self._handler):
                return
            self._clients.add(client)
            try:
                serve(client, handler, server)
                client.linger()
            except Exception as problem:
                handler.lost_track(f"the proxy failed with {type(problem).__name__}: {problem}")
                raise
            finally:
                self._clients.remove(client)
