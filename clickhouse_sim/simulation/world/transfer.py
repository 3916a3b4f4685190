"""The simulated `PartTransfer` port. Parts cross the network as bytes."""

from __future__ import annotations

import asyncio
import json
import struct
from dataclasses import asdict
from functools import partial

from clickhouse_sim.simulation.world.fault_state import MachineFaults
from clickhouse_sim.simulation.world.gate import Gate
from clickhouse_sim.simulation.world.network import Network
from replica.api.errors import NetworkError
from replica.storage.runtime.environment import PartFiles, PartRequest, PartSource

_PORT = 9009

_SEND_SECONDS = struct.Struct(">d")
_LENGTHS = struct.Struct(">II")


class SimulatedTransfer:
    """One life's end of it. A machine is known by its replica's name, and its address stays the same over lives."""

    def __init__(self, owner: str, network: Network, gate: Gate, machine_faults: MachineFaults | None = None) -> None:
        self._owner = owner
        self._network = network
        self._gate = gate
        self._machine_faults = machine_faults or MachineFaults()

    async def serve(self, source: PartSource) -> str:
        self._gate.check()

        async def answer(question: bytes) -> bytes:
            return part_to_bytes(await source.send_part(PartRequest(**json.loads(question))))

        self._network.listen(self._address, answer, self._gate)
        return self._address

    async def fetch(self, address: str, request: PartRequest, deadline_seconds: float) -> PartFiles:
        self._gate.check()
        question = json.dumps(asdict(request)).encode()
        ask = partial(self._network.ask, self._owner, address, f"fetch {request.part_name}", question)
        try:
            async with asyncio.timeout(deadline_seconds):
                answer = await ask()
                waited = 0
                while (left := self._machine_faults.fetch_seconds - waited) > 0:
                    await asyncio.sleep(min(left, 1))
                    waited += 1
                    answer = await ask()  # the sender may have failed meanwhile
        except TimeoutError:
            raise NetworkError(f"no part {request.part_name} from {address} within {deadline_seconds:g} s") from None
        self._gate.check()
        part = part_from_bytes(answer)
        return part if self._machine_faults.corrupt is None else self._machine_faults.corrupt(part)

    async def stop(self) -> None:
        """Stop listening and abort the running sends, as the Flight adapter does."""
        self._network.hang_up(self._address)
        if self._gate.open:  # after a crash, the address may belong to the next process
            await self._network.abort_requests_at(self._address)

    @property
    def _address(self) -> str:
        return f"{self._owner}:{_PORT}"


def part_to_bytes(part: PartFiles) -> bytes:
    """`send_seconds`, then each file as the lengths of its name and its content, its name, its content."""
    pieces = [_SEND_SECONDS.pack(part.send_seconds)]
    for name, content in part.files:
        encoded = name.encode()
        pieces += (_LENGTHS.pack(len(encoded), len(content)), encoded, content)
    return b"".join(pieces)


def part_from_bytes(data: bytes) -> PartFiles:
    """Decode the result of `part_to_bytes`."""
    files: list[tuple[str, bytes]] = []
    (send_seconds,), position = _SEND_SECONDS.unpack_from(data), _SEND_SECONDS.size
    while position < len(data):
        name_length, content_length = _LENGTHS.unpack_from(data, position)
        name_at = position + _LENGTHS.size
        content_at = name_at + name_length
        position = content_at + content_length
        files.append((data[name_at:content_at].decode(), data[content_at:position]))
    return PartFiles(tuple(files), send_seconds)
