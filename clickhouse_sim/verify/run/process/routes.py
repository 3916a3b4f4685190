"""Let the monitor ask a run where its connections go. The run may be in another process."""

from __future__ import annotations

import socket
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from multiprocessing.connection import Connection

from clickhouse_sim.verify.run.process.addresses import Address

Route = Callable[[Address], bytes | None]
"""Returns the bytes to write over an address, none to keep it, or None to keep it and be asked again next time."""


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
                ours.shutdown(socket.SHUT_RDWR)  # the monitor must not wait for an answer that cannot come

        thread = threading.Thread(target=answer, name="chsim routes", daemon=True)
        thread.start()
        try:
            yield theirs.fileno()
        finally:
            ours.shutdown(socket.SHUT_RDWR)
            thread.join()


class RemoteRoute:
    """The monitor's end, which owns the descriptor. It does not ask about the run's `own_ports`."""

    def __init__(self, descriptor: int, own_ports: Iterable[int]) -> None:
        self._connection = Connection(descriptor)
        self._own_ports = set(own_ports)
        self._answers: dict[Address, bytes] = {}

    def close(self) -> None:
        self._connection.close()

    def replacement(self, address: Address) -> bytes:
        """Return no bytes if the address stays, or the run has ended."""
        if address.port in self._own_ports and address.is_local:
            return b""
        if address not in self._answers:
            with suppress(EOFError, OSError):
                self._connection.send(address)
                if (answer := self._connection.recv()) is not None:
                    self._answers[address] = answer
        return self._answers.get(address, b"")
