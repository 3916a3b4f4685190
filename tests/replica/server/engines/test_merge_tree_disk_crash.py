"""A table that is not replicated dies at an operation of its disk, by SIGKILL or by loss of power.

A story of inserts, their retries, a drop, a detach and an attach is told again and again; each time the process dies
at another operation, begins anew, and the step that was not answered is done again. A stride of 1 is all of them.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from dataclasses import replace
from typing import Any

import pytest

from clickhouse_sim.simulation.model.client_history import ROWS_PER_BLOCK, block_of
from clickhouse_sim.simulation.model.standard_table import DEFINITION
from clickhouse_sim.simulation.world.loop import run
from clickhouse_sim.simulation.world.tape import Tape
from clickhouse_sim.simulation.world.world import World
from replica.api.commands import AttachPartition, DropPartition, Engine, InsertOptions, InsertStatus
from replica.api.rows import InsertBlock, Scan
from replica.dedup.local_log import records_of
from replica.server.service.server import Server, ServerConfig
from replica.storage.runtime.environment import Environment

_STRIDE = 97
WINDOW = 8  # ids; a block has two, so the log rotates after eight blocks, within the story
PLAIN = replace(
    DEFINITION,
    engine=Engine.MERGE_TREE,
    zookeeper_path="",
    replica_name="",
    settings={
        "non_replicated_deduplication_window": str(WINDOW),
        "merge_selecting_sleep_ms": "100000",
        "max_merge_selecting_sleep_ms": "100000",
        "cleanup_delay_period": "100000",
        "max_cleanup_delay_period": "100000",
    },
)
WHOLE = DropPartition("default", "t")
LOGS = "data/default/t/deduplication_logs"


def _server(name: str, environment: Environment) -> Server:
    return Server(environment, ServerConfig(name))


class _Story:
    """One telling; it dies when `fatal` operations have begun after CREATE TABLE."""

    def __init__(self, tape: Tape, fatal: int, *, lose_power: bool) -> None:
        self._world: World[Server] = World(tape, ["r1"], _server)
        self._fatal = fatal
        self._lose_power = lose_power
        self._at_most: dict[int, int] = {}
        self._at_least: dict[int, int] = {}
        self.died_in = ""

    @property
    def _server(self) -> Server:
        return self._world.life("r1").server

    async def tell(self) -> str:
        """The step in which it died, "" when it came to its end before."""
        await self._start()
        await self._server.execute(PLAIN)
        self._fatal += self._world.life("r1").disk.operations_begun
        for number in range(5):
            await self._insert(number)
        await self._check()
        await self._step("drop", lambda: self._server.execute(WHOLE))
        self._at_least, self._at_most = {}, {}
        await self._check()
        for number in (3, 4, 5, 6):
            await self._insert(number, fresh=True)
        await self._step("detach", lambda: self._server.execute(replace(WHOLE, detach=True)))
        await self._step("attach", lambda: self._server.execute(AttachPartition("default", "t")))
        await self._check()
        await self._insert(7)
        await self._check()
        return self.died_in

    async def _start(self) -> None:
        self._world.start("r1")
        await self._server.started.wait()
        self._check_log_is_whole()

    async def _insert(self, number: int, *, fresh: bool = False) -> None:
        """Until it is acknowledged; then once more, which stores nothing."""
        answered: list[InsertStatus] = []

        async def insert() -> None:
            answered.append(
                (await self._server.insert(InsertBlock("default", "t", InsertOptions(), 0, block_of(number)))).status
            )

        tries = await self._step(f"insert {number}", insert)
        assert answered[-1] in (InsertStatus.STORED, InsertStatus.DUPLICATE)
        assert not (fresh and tries == 1) or answered[-1] is InsertStatus.STORED, number
        self._at_least[number] = 1
        self._at_most[number] = tries  # of a try that died the part may be there without its id
        await self._step(f"retry {number}", insert)
        assert answered[-1] is InsertStatus.DUPLICATE, number

    async def _step(self, name: str, doing: Callable[[], Coroutine[Any, Any, object]]) -> int:
        """Do it until it is answered; how often that was tried."""
        task = asyncio.ensure_future(doing())
        while not task.done():
            if not self.died_in and self._world.life("r1").disk.operations_begun >= self._fatal:
                self.died_in = name.split()[0]
                self._world.crash("r1", lose_unsynced=self._lose_power)
                task.cancel()
                await self._start()
                await doing()
                return 2
            await asyncio.sleep(0.0002)
        await task
        return 1

    async def _check(self) -> None:
        keys = (await self._server.scan(Scan("default", "t", ["k"])))["k"].to_pylist()
        for key in range(10 * ROWS_PER_BLOCK):
            number, times = key // ROWS_PER_BLOCK, keys.count(key)
            assert self._at_least.get(number, 0) <= times <= self._at_most.get(number, 0), (number, times)

    def _check_log_is_whole(self) -> None:
        """With `fsync_after_insert` every file of the log is read to its end."""
        image = self._world.images["r1"]
        if image.exists(LOGS):
            for name in image.names(LOGS):
                if name.endswith(".txt"):
                    text = image.read(f"{LOGS}/{name}").decode()
                    assert "".join(each.to_line() for each in records_of(text)) == text


@pytest.mark.sample(1)
@pytest.mark.slow
@pytest.mark.parametrize("lose_power", [False, True])
def test_it_may_die_at_any_operation_of_its_disk(lose_power: bool) -> None:
    seen = set()
    for fatal in range(1, 10_000, _STRIDE):
        tape = Tape(fatal)
        died_in = run(_tell(tape, fatal, lose_power=lose_power), tape)
        seen.add(died_in)
        if not died_in:
            break
    assert {"", "insert"} < seen


async def _tell(tape: Tape, fatal: int, *, lose_power: bool) -> str:
    return await _Story(tape, fatal, lose_power=lose_power).tell()
