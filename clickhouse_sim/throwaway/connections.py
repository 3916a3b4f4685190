"""The load balancer of ClickHouse Cloud, which chooses a server for each connection and each HTTP session."""

from __future__ import annotations

from collections.abc import Callable, MutableMapping, Sequence
from dataclasses import dataclass
from typing import Any
from weakref import WeakKeyDictionary


@dataclass(eq=False, slots=True)
class Assignment:
    """The server of one client."""

    server: str


class ConnectionBalancer:
    """A client is a connection object, or the id of an HTTP session. It stays on the server of its first query.

    While the balancer `spreads`, a new client gets the server with the highest `preference`. `latest` belongs to the
    last query.
    """

    def __init__(self, preference: Callable[[str], Any]) -> None:
        self.spreads = True
        self.preference = preference
        self.latest: Assignment | None = None
        self._connections: WeakKeyDictionary[Any, Assignment] = WeakKeyDictionary()
        self._sessions: dict[Any, Assignment] = {}

    def server_for(self, client: object, running: Sequence[str]) -> str:
        """`running` is in the order of rotation, and ends with the server that was used last."""
        known: MutableMapping[Any, Assignment] = self._sessions if isinstance(client, str) else self._connections
        if client not in known or known[client].server not in running:
            known[client] = Assignment(max(running, key=self.preference) if self.spreads else running[-1])
        self.latest = known[client]
        return self.latest.server

    def leave(self, server: str) -> None:
        """Treat the clients of this server as new ones."""
        for known in (self._connections, self._sessions):
            for client in [client for client, assignment in known.items() if assignment.server == server]:
                del known[client]
