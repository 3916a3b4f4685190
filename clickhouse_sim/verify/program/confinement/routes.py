"""Let the monitor ask a run where its connections go. The run may be in another process."""

from __future__ import annotations

import socket
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from multiprocessing.connection import Connection

from clickhouse_sim.verify.program.confinement.addresses import Address

Route = Callable[[Address], bytes | None]
"""Returns the address to connect to instead, no bytes to keep this one, or None to refuse the connection."""


@contextmanager
def served(route: Route) -> Iterator[int]:
    """Answer on a thread during the block. Yield the descriptor for a `RemoteRoute`, which then gets a hangup."""
    ours, theirs = socket.socketpair()
    with ours, theirs, Connection(ours.dup().detach()) as connection:

        def answer() -> None:
            try:
                with suppress(EOFError, OSError):
                    while True:
                        connection.send(route(connection.recv()))
            finally:
                with suppress(OSError):  # an interrupt during this thread's start closes the socket first
                    ours.shutdown(socket.SHUT_RDWR)  # the monitor must not wait for an answer that cannot come

        thread = threading.Thread(target=answer, name="chsim routes", daemon=True)
        thread.start()
        try:
            yield theirs.fileno()
        finally:
            ours.shutdown(socket.SHUT_RDWR)
            thread.join()


class RemoteRoute:
    """The monitor's end, which owns the descriptor. `own_ports` are those of the run."""

    def __init__(self, descriptor: int, own_ports: Iterable[int]) -> None:
        self._connection = Connection(descriptor)
        self.own_ports = set(own_ports)
        self._asking = threading.Lock()

    def close(self) -> None:
        """Call after the hangup, which ends any question."""
        with self._asking:
            self._connection.close()

    def __call__(self, address: Address) -> bytes | None:
        """See `Route`. That can take seconds. Once the run has ended, every connection is refused."""
        try:
            with self._asking:
                self._connection.send(address)
                replacement: bytes | None = self._connection.recv()
        except (EOFError, OSError):
            return None
        return replacement
