"""Rules of quorums that need few processes: who hinders whom, what a number means, which znodes stay as they are."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

import pytest

from coordinator.api import Operation, Result, SessionLost
from replica.api.commands import (
    Action,
    BlockOutcome,
    DropPart,
    DropPartition,
    InsertStatus,
    OptimizeTable,
    SwitchAction,
)
from replica.api.errors import NotImplementedInModel, UnsatisfiedQuorumForPreviousWrite
from replica.protocol.part_name import PartName
from replica.replication.quorum.confirm import confirm_fetched, confirm_own_parts
from replica.replication.quorum.failure import give_up_quorum
from replica.replication.quorum.status import LastParts, QuorumStatus
from replica.storage.parts.file_names import FETCH_PREFIX
from replica.storage.parts.part_files import verified_part
from tests.support.cluster import ROOT, Cluster, Replica, eventually, rows

STATUS, LAST_PART = f"{ROOT}/quorum/status", f"{ROOT}/quorum/last_part"
PARALLEL, FAILED = f"{ROOT}/quorum/parallel", f"{ROOT}/quorum/failed_parts"
QUIET = {"merge_selecting_sleep_ms": "3600000", "max_merge_selecting_sleep_ms": "3600000"}
STORED, UNKNOWN = InsertStatus.STORED, InsertStatus.UNKNOWN
PART, OTHER = PartName.parse("all_0_0_0"), PartName.parse("all_7_7_0")


async def started(cluster: Cluster, *names: str) -> list[Replica]:
    replicas = [await cluster.start(name) for name in names]
    await cluster.create_table(partition_by="", settings=QUIET)
    return replicas


async def quick(replica: Replica, key: int, *, parallel: bool, quorum: str = "2") -> BlockOutcome:
    return await replica.insert(
        rows(key), insert_quorum=quorum, insert_quorum_parallel=parallel, insert_quorum_timeout=100
    )


async def pending(cluster: Cluster, *, parallel: bool) -> list[Replica]:
    """r1 has all_0_0_0, which waits; r2 has it in its queue."""
    r1, r2 = await started(cluster, "r1", "r2")
    await r2.server.execute(SwitchAction(Action.FETCHES, True, "default", "t"))
    assert (await quick(r1, 1, parallel=parallel)).status is UNKNOWN
    await eventually(lambda: len(r2.table().state.queue) == 1)
    return [r1, r2]


def status_of(part: PartName, *replicas: str, required: int = 2) -> bytes:
    return QuorumStatus(part, required, frozenset(replicas)).to_text().encode()


@pytest.mark.parametrize("first", [False, True])
async def test_only_two_sequential_inserts_hinder_each_other(cluster: Cluster, first: bool) -> None:
    r1, _ = await pending(cluster, parallel=first)
    session = await cluster.session()
    assert (await quick(r1, 2, parallel=True)).status is UNKNOWN
    if first:
        assert (await quick(r1, 3, parallel=False)).status is UNKNOWN
        assert await session.children(PARALLEL) == ["all_0_0_0", "all_1_1_0"]
    else:
        with pytest.raises(UnsatisfiedQuorumForPreviousWrite) as refused:
            await quick(r1, 3, parallel=False)
        assert refused.value.code == 286
        assert await session.children(PARALLEL) == ["all_1_1_0"]
    # A quorum of one is none: it neither waits nor is refused.
    assert (await quick(r1, 4, parallel=False, quorum="1")).status is STORED


async def test_a_wait_ends_though_another_part_has_taken_the_place_of_the_status(cluster: Cluster) -> None:
    r1, r2 = await started(cluster, "r1", "r2")
    await r2.server.execute(SwitchAction(Action.FETCHES, True, "default", "t"))
    waiting = asyncio.create_task(
        r1.insert(rows(1), insert_quorum="2", insert_quorum_parallel=False, insert_quorum_timeout=20_000)
    )
    session = await cluster.session()
    await eventually(lambda: len(r2.table().state.queue) == 1)
    await session.set(STATUS, status_of(OTHER, "r2"))
    async with asyncio.timeout(10):
        assert (await waiting).status is STORED


async def test_another_part_that_waits_is_neither_confirmed_nor_failed(cluster: Cluster) -> None:
    r1, r2 = await pending(cluster, parallel=False)
    session, state = await cluster.session(), r1.table().state
    own = state.writable_session()
    value = status_of(OTHER, "r2")
    await session.set(STATUS, value)
    await confirm_fetched(state, own, PART, PART)
    await confirm_own_parts(state, own)
    assert (await session.get(STATUS))[0] == value
    await cluster.stop("r1")
    (queued,) = r2.table().state.queue
    assert not await give_up_quorum(r2.table().state, r2.table().state.writable_session(), queued.entry)
    assert (await session.get(STATUS))[0] == value


@pytest.mark.parametrize("parallel", [False, True])
async def test_a_new_life_confirms_what_the_last_one_fetched(cluster: Cluster, parallel: bool) -> None:
    (r1, r2) = await started(cluster, "r1", "r2")
    assert (await r1.insert(rows(1))).status is STORED
    await eventually(lambda: len(r2.table().state.store.active_parts()) == 1)
    session, state = await cluster.session(), r2.table().state
    path = f"{PARALLEL}/{PART}" if parallel else STATUS
    await session.create(path, status_of(PART, "r1"))
    await confirm_own_parts(state, state.writable_session())
    assert await session.exists(path) is None
    last = LastParts.parse((await session.get(LAST_PART))[0])
    assert dict(last.by_partition) == ({} if parallel else {"all": PART})


@pytest.mark.parametrize("is_applied", [True, False])
async def test_a_covering_part_counts_after_its_commit_lost_the_session(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, is_applied: bool
) -> None:
    r1, r2 = await pending(cluster, parallel=True)
    await r1.server.execute(OptimizeTable("default", "t", final=True, alter_sync=1))
    await eventually(lambda: len(r2.table().state.queue) == 2)
    own = r2.table().state.writable_session()
    commit = own.multi_checked

    async def lose_session(operations: Sequence[Operation]) -> Sequence[Result]:
        if not any(each.path == f"{ROOT}/replicas/r2/parts/all_0_0_1" for each in operations):
            return await commit(operations)
        if is_applied:
            await commit(operations)
        await own.close()
        raise SessionLost("no response")

    monkeypatch.setattr(own, "multi_checked", lose_session)
    await r2.server.execute(SwitchAction(Action.FETCHES, False, "default", "t"))
    await cluster.settled()
    assert r2.table().state.writable_session() is not own
    assert await (await cluster.session()).children(PARALLEL) == []
    assert (await quick(r1, 1, parallel=True)).status is InsertStatus.DUPLICATE


async def test_only_a_registered_copy_confirms_and_an_unregistered_one_does_not_hide_it(cluster: Cluster) -> None:
    r1, r2 = await pending(cluster, parallel=True)
    session, state = await cluster.session(), r2.table().state
    image = verified_part(await r1.table().state.store.files(PART), state.environment.codec)
    covering = PartName.parse("all_0_0_1")
    for name in (PART, covering):
        await state.store.publish(await state.store.write_temporary(FETCH_PREFIX, image), name, state.now())
    await confirm_own_parts(state, state.writable_session())
    assert (await session.get(f"{PARALLEL}/{PART}"))[0] == status_of(PART, "r1")
    await session.create(state.znodes.part(str(covering)), image.header.to_bytes())
    await confirm_own_parts(state, state.writable_session())
    assert await session.children(PARALLEL) == []


async def test_a_bigger_part_confirms_the_waiting_ones_that_it_covers_and_no_others(cluster: Cluster) -> None:
    r1, r2 = await started(cluster, "r1", "r2")
    await r2.server.execute(SwitchAction(Action.FETCHES, True, "default", "t"))  # with the part, r2 stays a holder
    assert (await r1.insert(rows(1))).status is STORED
    session, state = await cluster.session(), r1.table().state
    inside, outside = PartName.parse("all_0_0_0"), PartName.parse("all_5_5_0")
    for part in (inside, outside):
        await session.create(f"{PARALLEL}/{part}", status_of(part, "r2", required=3))
    await confirm_fetched(state, state.writable_session(), OTHER, PartName.parse("all_0_3_1"))
    assert (await session.get(f"{PARALLEL}/{inside}"))[0] == status_of(inside, "r1", required=3)
    assert (await session.get(f"{PARALLEL}/{outside}"))[0] == status_of(outside, "r2", required=3)


async def test_who_confirms_beside_another_one_keeps_its_name(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """r2 has added itself between r1's look and its write: r1 looks again, and both complete the quorum."""
    r1, r2 = await started(cluster, "r1", "r2")
    assert (await r1.insert(rows(1))).status is STORED
    await eventually(lambda: len(r2.table().state.store.active_parts()) == 1)
    session, state, path = await cluster.session(), r1.table().state, f"{PARALLEL}/{PART}"
    await session.create(path, status_of(PART, required=3))
    own = state.writable_session()
    real = own.multi
    looks = 0

    async def multi(operations: Sequence[Operation]) -> list[Result]:
        nonlocal looks
        looks += 1
        if looks == 1:
            await session.set(path, status_of(PART, "r2", required=3))
        return await real(operations)

    monkeypatch.setattr(own, "multi", multi)
    await confirm_fetched(state, own, PART, PART)
    assert (await session.get(path))[0] == status_of(PART, "r1", "r2", required=3)
    assert looks == 2


async def test_a_drop_ends_the_parallel_quorums_in_its_range_and_leaves_the_others(cluster: Cluster) -> None:
    r1, _ = await pending(cluster, parallel=True)
    session = await cluster.session()
    other = PartName.parse("elsewhere_0_0_0")
    await session.create(f"{PARALLEL}/{other}", status_of(other, "r1"))
    with pytest.raises(NotImplementedInModel, match="is waiting for its quorum"):
        await r1.server.execute(DropPart("default", "t", str(PART)))
    await r1.server.execute(DropPartition("default", "t", partition_id="all"))
    await eventually(lambda: not r1.table().state.queue.virtual_parts.containing(PART))
    while await session.children(FAILED) != [str(PART)]:
        await asyncio.sleep(0.02)
    assert await session.exists(STATUS) is None
    assert await session.children(PARALLEL) == [str(other)]
