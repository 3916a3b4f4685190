"""A fault or a KILL in any state of a part move ends with the rows on exactly one shard."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import pytest

from replica.api.fault_points import Point
from replica.protocol.part_move import MoveState
from replica.replication.keeper.part_moves import read_task
from replica.storage.runtime.fault_points import FaultPoints
from tests.support.cluster import Cluster, eventually, let_run
from tests.support.part_moves import MOVE, MOVED, STAYED, TASK, keys_by_shard, kill_move, reaches, two_shards

pytestmark = pytest.mark.slow

BEFORE, LOGGED = Point.BEFORE_PART_MOVE_STEP, Point.AFTER_PART_MOVE_ENTRY
FORWARD = list(MoveState)[2:-1]
WITH_ENTRY = [*FORWARD[:4], MoveState.SOURCE_DROP]
PLACES = [*((state, BEFORE) for state in FORWARD), *((state, LOGGED) for state in WITH_ENTRY)]
ROLLBACK_PLACES = [*((state, BEFORE) for state in list(MoveState)[1:7]), (MoveState.DESTINATION_ATTACH, LOGGED)]


class Trap:
    """Holds the source replica that first reaches a point while the move is in a state."""

    def __init__(self, cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
        self._cluster = cluster
        self._place: tuple[MoveState, Point, bool] | None = None
        self._released = asyncio.Event()
        self.driver = ""

        async def reach(port: FaultPoints, point: Point, table: str, zookeeper_path: str = "") -> None:
            if self._place and point is self._place[1]:
                session = await cluster.observer()
                move = (await read_task(session, TASK)).move
                if (move.state, point, move.rollback) == self._place:
                    self._place, self._released = None, asyncio.Event()
                    self.driver = (await session.get(f"{TASK}/lock_holder"))[0].decode()
                    await self._released.wait()

        monkeypatch.setattr(FaultPoints, "reach", reach)

    async def hold_at(self, state: MoveState, point: Point, *, rollback: bool = False) -> None:
        self._place, self.driver = (state, point, rollback), ""
        self.release()
        await eventually(lambda: self.driver)

    def release(self) -> None:
        self._released.set()


async def crash(cluster: Cluster, trap: Trap, *names: str) -> None:
    for name in names:
        cluster.world.crash(name, lose_unsynced=True)
    trap.release()
    await let_run(5)
    await cluster.start(*names)


async def driver_crashes(cluster: Cluster, trap: Trap) -> None:
    await crash(cluster, trap, trap.driver)


async def all_others_crash(cluster: Cluster, trap: Trap) -> None:
    await crash(cluster, trap, *(name for name in cluster.replicas if name != trap.driver))


async def reply_is_lost(cluster: Cluster, trap: Trap) -> None:
    """The driver's next write is applied, but it loses its session before it learns that."""
    lost = []

    def loses(label: str) -> bool:
        if not lost and label.startswith(f"{trap.driver} ") and " reply " in label and label.endswith("Multi"):
            lost.append(label)
            return True
        return False

    cluster.loses = loses
    trap.release()
    await eventually(lambda: lost)


Fault = Callable[[Cluster, Trap], Awaitable[None]]
FAULTS = [driver_crashes, all_others_crash, reply_is_lost]


@pytest.fixture
def trap(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> Trap:
    return Trap(cluster, monkeypatch)


async def held_move(cluster: Cluster, trap: Trap, state: MoveState, point: Point) -> None:
    await two_shards(cluster)
    holding = asyncio.create_task(trap.hold_at(state, point))
    await cluster.server("r1").execute(MOVE)
    await holding


async def ends(cluster: Cluster, state: str) -> tuple[list[int], list[int]]:
    await let_run(15)  # until a lost reply has ended its session
    await cluster.writable()
    await reaches(cluster, state)
    return await keys_by_shard(cluster)


@pytest.mark.sample(10)
@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize(("state", "point"), PLACES)
async def test_a_move_survives(cluster: Cluster, trap: Trap, state: MoveState, point: Point, fault: Fault) -> None:
    await held_move(cluster, trap, state, point)
    await fault(cluster, trap)
    assert await ends(cluster, "DONE") == MOVED


@pytest.mark.sample(5)
@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize(("state", "point"), ROLLBACK_PLACES)
async def test_a_rollback_survives(
    cluster: Cluster, trap: Trap, state: MoveState, point: Point, fault: Fault
) -> None:
    await held_move(cluster, trap, MoveState.SOURCE_DROP_PRE_DELAY, BEFORE)
    assert await kill_move(cluster) == "waiting"
    await trap.hold_at(state, point, rollback=True)
    await fault(cluster, trap)
    assert await ends(cluster, "CANCELLED") == STAYED


@pytest.mark.parametrize(("state", "point"), PLACES)
async def test_a_kill_rolls_back_only_before_the_source_drop(
    cluster: Cluster, trap: Trap, state: MoveState, point: Point
) -> None:
    await held_move(cluster, trap, state, point)
    is_late = state in FORWARD[5:]
    assert await kill_move(cluster, "r2") == ("cant_cancel" if is_late else "waiting")
    trap.release()
    assert await ends(cluster, "DONE" if is_late else "CANCELLED") == (MOVED if is_late else STAYED)


@pytest.mark.parametrize("point", [BEFORE, LOGGED])
@pytest.mark.parametrize("replica", ["r1", "r3"])
async def test_a_dropped_partition_stays_dropped(cluster: Cluster, trap: Trap, replica: str, point: Point) -> None:
    await held_move(cluster, trap, MoveState.DESTINATION_ATTACH, point)
    await cluster.sql("TRUNCATE TABLE t", replica)
    trap.release()
    if (replica, point) == ("r3", BEFORE):
        assert await ends(cluster, "DONE") == MOVED
    else:
        assert await ends(cluster, "CANCELLED") == (([], []) if replica == "r1" else STAYED)


async def test_a_partition_dropped_after_the_point_of_no_return_does_not_stop_the_move(
    cluster: Cluster, trap: Trap
) -> None:
    await held_move(cluster, trap, MoveState.SOURCE_DROP, BEFORE)
    await cluster.sql("SYSTEM STOP REPLICATION QUEUES t", "r2")
    await cluster.sql("TRUNCATE TABLE t", "r1")
    trap.release()
    await let_run(5)
    await cluster.sql("SYSTEM START REPLICATION QUEUES t", "r2")
    assert await ends(cluster, "DONE") == ([], [1])


async def test_the_part_is_fetched_again_if_its_detached_copies_are_gone(cluster: Cluster, trap: Trap) -> None:
    await held_move(cluster, trap, MoveState.DESTINATION_ATTACH, BEFORE)
    for name in ("r3", "r4"):
        assert cluster.detached(name) == ["all_0_0_0"]
        await cluster.sql("ALTER TABLE t DROP DETACHED PART 'all_0_0_0' SETTINGS allow_drop_detached = 1", name)
    trap.release()
    assert await ends(cluster, "DONE") == MOVED


async def test_the_source_keeps_a_part_that_the_destination_has_lost(cluster: Cluster, trap: Trap) -> None:
    await held_move(cluster, trap, MoveState.SOURCE_DROP_PRE_DELAY, BEFORE)
    for name in ("r3", "r4"):
        await cluster.stop(name)
        cluster.corrupt(name, "all_0_0_0")
    await cluster.start("r3", "r4")
    await eventually(lambda: cluster.parts("r3") == cluster.parts("r4") == ["all_0_0_0"], 600)
    assert await cluster.keys("r3") == []
    trap.release()
    assert await ends(cluster, "CANCELLED") == STAYED
