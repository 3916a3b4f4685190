"""The simulated `Peers` port. Requests and blocks cross the network as bytes."""

from __future__ import annotations

import json
from dataclasses import astuple, dataclass
from typing import Any

import pyarrow as pa

from clickhouse_sim.simulation.world.gate import Gate
from clickhouse_sim.simulation.world.network import Answer, Network
from replica.api.commands import BlockOutcome, Command, from_json, to_json
from replica.api.rows import InsertBlock, Scan
from replica.storage.runtime.environment import Peer, Peers


def peer_address(name: str) -> str:
    return f"{name}:9010"


@dataclass(frozen=True)
class SimulatedPeers(Peers):
    """The other servers as one process of `owner` reaches them."""

    owner: str
    network: Network
    gate: Gate

    def connect(self, name: str) -> Peer:
        return _Peer(self, name)


@dataclass(frozen=True, slots=True)
class _Peer:
    peers: SimulatedPeers
    name: str

    async def execute(self, command: Command) -> list[dict[str, Any]]:
        return list(json.loads(await self._ask(["execute", to_json(command)])))

    async def insert(self, request: InsertBlock) -> BlockOutcome:
        header = ["insert", *request.name, to_json(request.options), request.source_number]
        outcome: BlockOutcome = from_json(await self._ask(header, table_to_bytes(request.block)))
        return outcome

    async def scan(self, request: Scan) -> pa.Table:
        return table_from_bytes(await self._ask(["scan", *astuple(request)]))

    async def _ask(self, header: list[Any], payload: bytes = b"") -> bytes:
        peers, request = self.peers, json.dumps(header).encode() + b"\n" + payload
        peers.gate.check()
        response = await peers.network.ask(peers.owner, peer_address(self.name), f"shard {header[0]}", request)
        peers.gate.check()
        return response


def answer_peers(server: Peer) -> Answer:
    """Return what a server does with the requests of `SimulatedPeers`."""

    async def answer(request: bytes) -> bytes:
        header, _, payload = request.partition(b"\n")
        what, *arguments = json.loads(header)
        if what == "execute":
            return json.dumps(await server.execute(from_json(*arguments))).encode()
        if what == "scan":
            return table_to_bytes(await server.scan(Scan(*arguments)))
        database, table, options, number = arguments
        outcome = await server.insert(
            InsertBlock(database, table, from_json(options), number, table_from_bytes(payload))
        )
        return to_json(outcome).encode()

    return answer


def table_to_bytes(block: pa.Table) -> bytes:
    sink = pa.BufferOutputStream()
    with pa.ipc.new_stream(sink, block.schema) as writer:
        writer.write_table(block)
    return bytes(sink.getvalue())


def table_from_bytes(data: bytes) -> pa.Table:
    with pa.ipc.open_stream(pa.py_buffer(data)) as reader:
        return reader.read_all()
