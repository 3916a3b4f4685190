"""`--lag`: one side of a race always loses, which exposes a test that lacks a wait or assumes that nothing merges.

With `background`, replicas are late to pull the log, to execute entries and to mutate parts. With `client`, each
statement and insert is late instead. Only real-time clusters in the test process are affected.
"""

from __future__ import annotations

import asyncio
import random
import time

import pytest

from clickhouse_sim.simulation.world.loop import SimulatedLoop
from clickhouse_sim.sql.execute.dispatch import Dispatcher
from replica.replication.log import executor
from replica.replication.log.log_puller import LogPuller
from replica.replication.merges.non_replicated import PlainMerges
from replica.server.service.server import Server

SECONDS = 0.2


def pytest_addoption(parser):
    parser.addoption("--lag", choices=["background", "client"], help="delay one side to expose races in tests")


@pytest.fixture(scope="session", autouse=True)
def _lag(request):
    with pytest.MonkeyPatch.context() as patch:
        if side := request.config.getoption("--lag"):
            {"background": delay_background, "client": delay_client}[side](patch)
        yield


def delay_background(patch):
    patch.setattr(LogPuller, "_wait_for_change", _late(LogPuller._wait_for_change))
    patch.setattr(PlainMerges, "_mutate", _late(PlainMerges._mutate))
    _delay_entries(patch, _entry_seconds)


def _entry_seconds(state, entry):
    """A statement often waits for its own replica, so the others must be slower. Entries finish in any order."""
    return SECONDS * (0.5 if entry.source_replica == state.znodes.name else random.uniform(1, 4))


def _delay_entries(patch, seconds):
    """Delay each attempt at a queue entry by `seconds(state, entry)`."""
    execute = executor.execute

    async def late(state, session, queued):
        await _sleep(seconds(state, queued.entry))
        return await execute(state, session, queued)

    patch.setattr(executor, "execute", late)


def slow_down(patch, replica, types):
    """Delay one replica's entries of these types by a second."""
    _delay_entries(patch, lambda state, entry: 1 if state.znodes.name == replica and entry.type in types else 0)


def delay_client(patch):
    execute = Dispatcher.execute

    def late(dispatcher, parsed):
        time.sleep(SECONDS)
        return execute(dispatcher, parsed)

    patch.setattr(Dispatcher, "execute", late)
    for name in ("execute", "insert", "scan"):
        patch.setattr(Server, name, _late(getattr(Server, name), SECONDS / 8))


def _late(method, seconds=SECONDS):
    async def late(*arguments, **options):
        await _sleep(seconds)
        return await method(*arguments, **options)

    return late


async def _sleep(seconds):
    if not isinstance(asyncio.get_running_loop(), SimulatedLoop):
        await asyncio.sleep(seconds)
