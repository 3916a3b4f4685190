"""Gets that are sent together: as multi-reads (ZooKeeper 3.6 and later), or else pipelined."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from kazoo.protocol.serialization import GetData

from coordinator.api import CoordinationError, NoNode, RequestRefused, Stat
from coordinator.clients.kazoo_multi import result_code
from coordinator.core.codes import ErrorCode, client_error
from coordinator.primitives.shielded import shielded
from coordinator.wire.jute import MULTI_HEADER, Reader, Writer
from coordinator.wire.sizes import EMPTY_MULTI_BYTES

_MAX_PATHS = 100
_READ_BYTES = 14  # header, path length and watch flag

Found = tuple[bytes, Stat] | None
_Outcome = Found | CoordinationError


class MultiReadRecord:
    """A multi-read in the form in which kazoo sends requests and reads responses."""

    type = 22

    def __init__(self, paths: Sequence[str], full_path: Callable[[str], str]) -> None:
        self._paths = paths
        self._full_path = full_path

    def serialize(self) -> bytes:
        writer = Writer()
        for path in self._paths:
            writer.raw(MULTI_HEADER.pack(GetData.type, False, -1)).string(self._full_path(path)).boolean(False)
        return writer.raw(MULTI_HEADER.pack(-1, True, -1)).finish()

    def deserialize(self, data: bytes, offset: int) -> list[_Outcome]:
        reader = Reader(data, offset)
        outcomes: list[_Outcome] = []
        for path in self._paths:
            kind, _, code = reader.unpack(MULTI_HEADER)
            code = result_code(kind, code, reader)
            if code == ErrorCode.OK:
                outcomes.append((reader.buffer() or b"", reader.stat()))
            else:
                outcomes.append(None if code == ErrorCode.NO_NODE else client_error(code, path))
        return outcomes


class SharedReads:
    """Combines the reads that tasks start in one iteration of the event loop.

    Every read is sent after it was asked for, so nothing is served from a cache.
    """

    def __init__(
        self, send: Callable[[str, Any], asyncio.Future[Any]], full_path: Callable[[str], str], max_request_bytes: int
    ) -> None:
        self.multi_read = False
        self._send = send
        self._full_path = full_path
        self._room = max_request_bytes - EMPTY_MULTI_BYTES
        self._wanted: list[str] = []
        self._next_round: asyncio.Task[list[_Outcome]] | None = None

    async def get_many(self, paths: Sequence[str]) -> list[Found]:
        self._wanted += paths
        if self._next_round is None:
            self._next_round = asyncio.create_task(self._read_wanted())
        first = len(self._wanted) - len(paths)
        outcomes = await shielded(self._next_round)
        return list(map(_found, outcomes[first : first + len(paths)]))

    async def _read_wanted(self) -> list[_Outcome]:
        # Repeated paths are read again, because callers rely on the order of their own reads.
        paths, self._wanted, self._next_round = self._wanted, [], None
        if not self.multi_read or len(paths) == 1:
            return await self._read_singly(paths)
        outcomes: list[_Outcome] = []
        for batch in self._batches(paths):
            try:
                outcomes += await self._send("", MultiReadRecord(batch, self._full_path))
            except RequestRefused:  # the response would be too large
                outcomes += await self._read_singly(batch)
        return outcomes

    async def _read_singly(self, paths: Sequence[str]) -> list[_Outcome]:
        responses = [self._send(path, GetData(self._full_path(path), None)) for path in paths]
        outcomes: list[_Outcome] = []
        for response in responses:
            try:
                data, stat = await response
                outcomes.append((data or b"", Stat(*stat)))
            except NoNode:
                outcomes.append(None)
            except CoordinationError as error:
                outcomes.append(error)
        return outcomes

    def _batches(self, paths: Sequence[str]) -> Iterator[list[str]]:
        batch: list[str] = []
        used = 0
        for path in paths:
            size = _READ_BYTES + len(self._full_path(path).encode())
            if batch and (len(batch) == _MAX_PATHS or used + size > self._room):
                yield batch
                batch, used = [], 0
            batch.append(path)
            used += size
        if batch:
            yield batch


def _found(outcome: _Outcome) -> Found:
    if isinstance(outcome, CoordinationError):
        raise outcome
    return outcome
