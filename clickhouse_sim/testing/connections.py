"""The load balancer of ClickHouse Cloud, which chooses a server for each connection and each HTTP session."""

from __future__ import annotations

from collections.abc import Callable, MutableMapping, Sequence
from typing import Any
from weakref import WeakKeyDictionary


class ConnectionBalancer:
    """A client is a connection object, or the id of an HTTP session. It stays on its server while that runs.

    While the balancer `spreads`, a new client gets the server with the highest `preference`.
    """

    def __init__(self, preference: Callable[[str], Any]) -> None:
        self.spreads = True
        self.preference = preference
        self._connections: WeakKeyDictionary[Any, str] = WeakKeyDictionary()
        self._sessions: dict[Any, str] = {}

    def server_for(self, client: object, running: Sequence[str]) -> str:
        """`running` is in the order of rotation, and ends with the server that was used last."""
        servers: MutableMapping[Any, str] = self._sessions if isinstance(client, str) else self._connections
        if servers.get(client) not in running:
            servers[client] = max(running, key=self.preference) if self.spreads else running[-1]
        return servers[client]

    def leave(self, server: str) -> None:
        """Treat the clients of this server as new ones."""
        for servers in (self._connections, self._sessions):
            for client in [client for client, name in servers.items() if name == server]:
                del servers[client]
