"""The session of a replica dies at each single request that it sends while something goes on.

Each time it is writable again within a bound of virtual time, and every acknowledged row is there exactly once.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable

import pytest

from clickhouse_sim.simulation.model.standard_table import DEFINITION, TABLE
from clickhouse_sim.simulation.workloads.operator import lose_tree
from coordinator.clients.delivery import Message
from replica.api.commands import OptimizeTable, RestoreReplica
from replica.api.errors import ClickHouseError
from tests.support.cluster import Cluster, keys_of, play

WRITABLE_WITHIN_SECONDS = 20
MOST_REQUESTS = 40

Step = Callable[[Cluster], Awaitable[None]]


class Death:
    """Ends the session of `victim` at its n-th request, before it arrives or when its answer is on the way."""

    def __init__(self, cluster: Cluster, victim: str, nth: int, moment: str) -> None:
        self.happened = False
        self._cluster = cluster
        self._left = nth
        self._victim = victim
        self._moment = moment
        self._real = cluster.world.network.delay
        cluster.world.network.delay = self._delay  # type: ignore[method-assign]

    def end(self) -> None:
        self._cluster.world.network.delay = self._real  # type: ignore[method-assign]

    def _delay(self, one: str, other: str, what: Message | str) -> float | None:
        if (
            isinstance(what, Message)
            and (what.client, what.kind) == (self._victim, self._moment)
            and not self.happened
        ):
            self._left -= 1
            if self._left == 0:
                self.happened = True
                self._cluster.world.service.expire(what.session_id)
        return self._real(one, other, what)


async def insert_on_r1(cluster: Cluster) -> None:
    await cluster.insert("r1", 2)


async def optimize_on_r1(cluster: Cluster) -> None:
    try:
        await cluster.server("r1").execute(OptimizeTable("default", "t", final=True))
    except ClickHouseError:
        await asyncio.sleep(1)


async def join_as_r3(cluster: Cluster) -> None:
    await cluster.start("r3")
    await cluster.execute("r3", DEFINITION)


async def restart_r1(cluster: Cluster) -> None:
    await cluster.start("r1")


async def restore_both(cluster: Cluster) -> None:
    """All znodes are lost; the death counts from r1's RESTORE REPLICA on."""
    for name in ("r1", "r2"):
        while await (await cluster.observer()).exists(TABLE.replica(name).root) is None:
            with contextlib.suppress(ClickHouseError):
                await cluster.server(name).execute(RestoreReplica("default", "t"))
            await asyncio.sleep(1)
    await asyncio.gather(*(cluster.state(name).restored.wait() for name in ("r1", "r2")))


STEPS: dict[str, tuple[str, Step]] = {
    "insert commit": ("r1", insert_on_r1),
    "pull and fetch": ("r2", insert_on_r1),
    "merge assignment and commit": ("r1", optimize_on_r1),
    "merge that comes by the log": ("r2", optimize_on_r1),
    "clone": ("r3", join_as_r3),
    "start-up": ("r1", restart_r1),
    "restore": ("r1", restore_both),
}


async def story(cluster: Cluster, step: str, nth: int, moment: str) -> bool:
    """Whether there was an n-th request at all."""
    victim, take = STEPS[step]
    await cluster.start("r1", "r2")
    await cluster.create("r1", "r2")
    await cluster.insert("r1", 0)
    await cluster.insert("r2", 1)
    await cluster.settled("r1", "r2")
    if step == "start-up":
        cluster.world.network.cut("r1", "coordinator")
        await asyncio.sleep(45)
        await cluster.kill("r1")
        cluster.world.network.heal("r1", "coordinator")
    if step == "restore":
        await lose_tree(await cluster.observer(), TABLE.root)
        while "are gone" not in cluster.state("r1").readonly_reason:
            await asyncio.sleep(0.1)
    death = Death(cluster, victim, nth, moment)
    await take(cluster)
    running = ["r1", "r2", *(["r3"] if step == "clone" else [])]
    await cluster.writable(*running, seconds=WRITABLE_WITHIN_SECONDS)
    await cluster.settled(*running)
    death.end()
    blocks = (0, 1, 2) if take is insert_on_r1 else (0, 1)
    for name in running:
        assert await cluster.keys(name) == keys_of(*blocks), f"{name} after request {nth}"
    assert len({tuple(cluster.parts(name)) for name in running}) == 1
    session = await cluster.observer()
    for partition in await session.children(TABLE.block_numbers):
        assert await session.children(TABLE.partition(partition)) == []
    assert await cluster.lost_parts() == 0
    if step != "restore":
        assert not any(cluster.detached(name) for name in running), [cluster.detached(name) for name in running]
    await cluster.insert(victim, 9)
    return death.happened


@pytest.mark.sample(2)
@pytest.mark.parametrize("step", STEPS)
@pytest.mark.slow
def test_a_session_may_die_at_any_request(step: str) -> None:
    """It does not arrive, or is carried out and not answered: in turns, and at a restore both for each."""
    for nth in range(1, MOST_REQUESTS):
        happened = [
            play(lambda cluster, nth=nth, moment=moment: story(cluster, step, nth, moment), seed=nth)
            for moment in (("request", "reply") if step == "restore" else ("request",) if nth % 2 else ("reply",))
        ]
        if not any(happened):
            break
    assert nth > 5, "hardly a request was seen"


async def test_a_replica_is_writable_soon_after_its_session_expired(cluster: Cluster) -> None:
    await cluster.start("r1")
    await cluster.create("r1")
    for _ in range(5):
        loop = asyncio.get_running_loop()
        for session in cluster.world.service.session_ids():
            cluster.world.service.expire(session)
        expired = loop.time()
        await asyncio.sleep(0.1)
        await cluster.writable("r1", seconds=WRITABLE_WITHIN_SECONDS)
        assert loop.time() - expired < WRITABLE_WITHIN_SECONDS
