"""A simulated replica that stops aborts its sends, as a real one does."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

import pytest

from clickhouse_sim.simulation.world.gate import Gate
from clickhouse_sim.simulation.world.loop import run
from clickhouse_sim.simulation.world.network import Network
from clickhouse_sim.simulation.world.tape import Tape
from clickhouse_sim.simulation.world.trace import Trace
from clickhouse_sim.simulation.world.transfer import SimulatedTransfer
from replica.api.errors import NetworkError
from replica.storage.runtime.environment import PartRequest


def test_no_send_outlives_the_stop() -> None:
    tape = Tape(1)

    async def main() -> None:
        network, sends = Network(tape, Trace(float)), asyncio.Queue()
        sender, receiver = (SimulatedTransfer(name, network, Gate()) for name in ("r1", "r2"))

        async def send_part(_: PartRequest) -> None:
            sends.put_nowait(asyncio.current_task())
            await asyncio.Event().wait()

        address = await sender.serve(SimpleNamespace(send_part=send_part))
        fetch = asyncio.create_task(receiver.fetch(address, PartRequest("/r1", "all_0_0_0"), 60))
        send = await sends.get()
        await sender.stop()
        assert send.done()
        with pytest.raises(NetworkError, match="cannot be reached"):
            await fetch

    run(main(), tape)
