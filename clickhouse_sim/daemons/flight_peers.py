"""The `Peers` port of a real process: the other servers' Flight endpoints."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import Future
from dataclasses import dataclass
from typing import Any, TypeVar

import pyarrow as pa

from clickhouse_sim.client.flight import EndpointClient
from replica.api.causes import CAUSES, caused_by
from replica.api.commands import BlockOutcome, Command
from replica.api.errors import NetworkError
from replica.api.rows import InsertBlock, Scan
from replica.storage.runtime.environment import Peer, Peers

T = TypeVar("T")


@dataclass(frozen=True)
class FlightPeers(Peers):
    """`addresses` blocks, and returns each server's address, which is empty if it is down or partitioned."""

    addresses: Callable[[], dict[str, str]]

    def connect(self, name: str) -> Peer:
        return _Peer(self.addresses, name)


@dataclass(frozen=True, slots=True)
class _Peer:
    addresses: Callable[[], dict[str, str]]
    name: str

    async def execute(self, command: Command) -> list[dict[str, Any]]:
        return await self._call(lambda client: client.execute(command))

    async def insert(self, request: InsertBlock) -> BlockOutcome:
        def send(client: EndpointClient) -> BlockOutcome:
            with client.insert(*request.name, request.block.schema, request.options, request.source_number) as insert:
                return insert.send(request.block)

        return await self._call(send)

    async def scan(self, request: Scan) -> pa.Table:
        return await self._call(lambda client: client.scan(request))

    async def _call(self, use: Callable[[EndpointClient], T]) -> T:
        """A thread of its own, since a stalled server must block neither a pool nor the exit of this process."""
        result: Future[T] = Future()
        causes = CAUSES.get()

        def call() -> None:
            if not result.set_running_or_notify_cancel():
                return
            try:
                if not (address := self.addresses().get(self.name)):
                    raise NetworkError(f"Cannot connect to {self.name}: see `chsim status`")
                with caused_by(causes), EndpointClient(address) as client:
                    result.set_result(use(client))
            except Exception as problem:
                result.set_exception(problem)

        threading.Thread(target=call, daemon=True, name="shard insert").start()
        return await asyncio.wrap_future(result)
