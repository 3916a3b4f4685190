"""A retry with quorum means its own number of holders, whatever the first insert has asked for."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

import pytest

from coordinator.api import Create, Delete, Operation, Result
from replica.api.commands import Action, BlockOutcome, DropPartition, InsertStatus, OptimizeTable, SwitchAction
from replica.protocol.part_name import PartName
from replica.replication.quorum.holders import holders
from tests.support.cluster import QUICK_CLEANUP, ROOT, Cluster, Replica, eventually, rows

QUICK = {"insert_quorum_timeout": 300}
QUIET = {"merge_selecting_sleep_ms": "3600000", "max_merge_selecting_sleep_ms": "3600000"}
PART = PartName.parse("all_0_0_0")


async def fetches(replica: Replica, *, stop: bool) -> None:
    await replica.server.execute(SwitchAction(Action.FETCHES, stop, "default", "t"))


def only(outcome: BlockOutcome) -> tuple[InsertStatus, str]:
    (part,) = outcome.parts
    return part.status, part.part_name


async def first_of(cluster: Cluster, *without: str, **options: object) -> list[Replica]:
    """Block 1 is on all replicas but these, which do not fetch now."""
    replicas = [await cluster.start(name) for name in ("r1", "r2", "r3")]
    await cluster.create_table(partition_by="", settings=QUIET)
    for name in without:
        await fetches(cluster.replicas[name], stop=True)
    assert only(await replicas[0].insert(rows(1), **options)) == (InsertStatus.STORED, "all_0_0_0")
    session = await cluster.session()
    having = 3 - len(without)
    while len(await holders(session, replicas[0].table().state.znodes.table, PART) or []) < having:
        await asyncio.sleep(0.01)
    return replicas


def error_of(outcome: BlockOutcome) -> str:
    (part,) = outcome.parts
    assert part.status is InsertStatus.UNKNOWN
    return part.error


@pytest.mark.parametrize("parallel", [False, True])
@pytest.mark.parametrize("first", [{}, {"insert_quorum": "2"}])
async def test_a_retry_waits_for_its_own_number(cluster: Cluster, first: dict[str, str], parallel: bool) -> None:
    r1, r2, r3 = await first_of(cluster, "r3", **first)
    options = {"insert_quorum": "3", "insert_quorum_parallel": parallel}
    for replica in (r1, r2):
        error = error_of(await replica.insert(rows(1), **options, **QUICK))
        assert "only 2 of 3 replicas (r1, r2) have part all_0_0_0, which has the same rows, after 0.3 s" in error
    again = asyncio.create_task(r1.insert(rows(1), **options))
    assert only(await r2.insert(rows(1), insert_quorum="2", **QUICK)) == (InsertStatus.DUPLICATE, "all_0_0_0")
    assert not again.done()
    await fetches(r3, stop=False)
    assert only(await again) == (InsertStatus.DUPLICATE, "all_0_0_0")
    assert await r3.count() == 1


async def test_auto_is_a_majority_of_holders(cluster: Cluster) -> None:
    r1, r2, _ = await first_of(cluster, "r2", "r3")
    assert "only 1 of 2 replicas (r1)" in error_of(await r1.insert(rows(1), insert_quorum="auto", **QUICK))
    await fetches(r2, stop=False)
    assert only(await r1.insert(rows(1), insert_quorum="auto"))[0] is InsertStatus.DUPLICATE


async def test_who_has_a_bigger_part_has_its_rows(cluster: Cluster) -> None:
    r1, r2 = [await cluster.start(name) for name in ("r1", "r2")]
    await cluster.create_table(
        partition_by="", settings={**QUICK_CLEANUP, "old_parts_lifetime": "0", "cleanup_delay_period": "1"}
    )
    await r1.insert(rows(1))
    await r1.insert(rows(2), insert_quorum="2")
    await r1.server.execute(OptimizeTable("default", "t", final=True))
    session = await cluster.session()
    for name in ("r1", "r2"):
        while await session.children(f"{ROOT}/replicas/{name}/parts") != ["all_0_1_1"]:
            await asyncio.sleep(0.01)
    assert only(await r2.insert(rows(1), insert_quorum="2", **QUICK)) == (InsertStatus.DUPLICATE, "all_0_0_0")


async def test_what_was_dropped_is_not_waited_for(cluster: Cluster) -> None:
    """An id whose part was dropped: its block was stored, and the drop of it is no failure of the insert."""
    r1, *others = await first_of(cluster)
    await r1.server.execute(DropPartition("default", "t", "all"))
    for replica in (r1, *others):
        await eventually(lambda replica=replica: not replica.table().state.store.active_parts())
    await cluster.settled()
    session = await cluster.session()
    table = r1.table().state.znodes.table
    assert await holders(session, table, PART) == []
    (again,) = (await r1.insert(rows(1))).parts
    assert again.status is InsertStatus.STORED
    await eventually(lambda: len(others[1].table().state.store.active_parts()) == 1)
    directory, block_id = f"{ROOT}/deduplication_hashes", again.block_id
    await session.set(f"{directory}/{block_id}", b"all_0_0_0")
    assert only(await r1.insert(rows(1), insert_quorum="3", **QUICK)) == (InsertStatus.DUPLICATE, "all_0_0_0")


async def test_what_comes_again_is_waited_for(cluster: Cluster) -> None:
    """Nobody has the part at this moment, but it stands in the queues."""
    replicas = await first_of(cluster)
    session = await cluster.session()
    await session.multi([Delete(f"{ROOT}/replicas/r{number}/parts/all_0_0_0") for number in (1, 2, 3)])
    assert "only 0 of 3 replicas (none)" in error_of(await replicas[0].insert(rows(1), insert_quorum="3", **QUICK))


async def test_holders_are_counted_at_one_moment(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    r1, *_ = await first_of(cluster)
    session, observer = r1.table().state.writable_session(), await cluster.session()
    path, real = f"{ROOT}/replicas/r2/parts/all_0_0_0", session.multi
    value, _ = await observer.get(path)

    async def multi(operations: Sequence[Operation]) -> list[Result]:
        monkeypatch.setattr(session, "multi", real)
        await observer.multi([Delete(path)])
        return await real(operations)

    monkeypatch.setattr(session, "multi", multi)
    table = r1.table().state.znodes.table
    assert await holders(session, table, PART) is None
    assert await holders(session, table, PART) == ["r1", "r3"]
    await observer.multi([Create(path, value)])
    assert await holders(session, table, PART) == ["r1", "r2", "r3"]
