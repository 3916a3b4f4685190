"""What is said of the insert path, from the block number to the conflict, sentence by sentence: each is true here.

Where a sentence says it less exactly than it is, docs/concepts/replication.md has it, and a test beside.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest

from coordinator.api import CheckNotExists, Create, Delete, MultiFailed, NodeExists
from replica.api.commands import DeduplicateInsert, InsertStatus
from replica.protocol.log_entry import LogEntry
from replica.protocol.part_name import PartName
from replica.replication.keeper import block_number
from replica.replication.keeper.block_number import LAST_BLOCK_NUMBER, BlockNumberLock, BlockNumbers
from replica.storage.parts.part_files import PartImage
from replica.storage.parts.part_store import TemporaryPart
from replica.storage.telemetry.profile_events import ProfileEvent
from tests.support.cluster import ROOT, Cluster
from tests.support.idle import system_rows
from tests.support.idle_table import IDS, IdleTable, idle_table

STORED, DUPLICATE = InsertStatus.STORED, InsertStatus.DUPLICATE


@pytest.fixture
async def table(cluster: Cluster) -> AsyncIterator[IdleTable]:
    async with idle_table(cluster) as made:
        yield made


# --- the block number -----------------------------------------------------------------------------------------


async def test_the_duplicate_check_and_the_lock_creation_are_performed_in_a_single_multi(table: IdleTable) -> None:
    await table.insert(2)
    sent = table.replica.recorded_multis()
    outcome = await table.insert(4)
    allocation, _ = sent
    assert [type(each) for each in allocation] == [CheckNotExists, Create]
    check, create = allocation
    assert check.path == f"{IDS}/{outcome.parts[0].block_id}"
    assert isinstance(create, Create)
    assert (create.path, create.ephemeral, create.sequential) == (f"{ROOT}/block_numbers/0/block-", True, True)


async def test_every_id_of_the_block_is_checked_in_that_multi_before_the_lock_is_created(table: IdleTable) -> None:
    await table.insert(2)
    sent = table.replica.recorded_multis()
    (part,) = (await table.together(("a", [4]), ("b", [6]))).parts
    *checks, create = sent[0]
    assert checks == [CheckNotExists(f"{IDS}/{block_id}") for block_id in part.block_id.split(",")]
    assert len(checks) == 2
    assert isinstance(create, Create)


async def test_every_insert_is_one_round_trip_plus_one_more(table: IdleTable) -> None:
    await table.insert(2)
    trips = table.replica.session.round_trips
    before = trips.copy()
    await table.insert(4)
    assert trips - before == {"multi": 2}


async def test_that_is_in_each_partition_of_its_block(table: IdleTable) -> None:
    await table.insert(2, 1)
    trips = table.replica.session.round_trips
    before = trips.copy()
    await table.insert(4, 3)
    assert trips - before == {"multi": 4}


async def test_the_sequential_create_appends_a_ten_digit_counter_which_is_the_block_number(table: IdleTable) -> None:
    lock = await BlockNumbers(table.replica.state.znodes).allocate(table.replica.session, "0", [])
    assert isinstance(lock, BlockNumberLock)
    assert (lock.path, lock.number) == (f"{ROOT}/block_numbers/0/block-0000000000", 0)


async def test_if_the_session_dies_the_number_is_released_but_never_reused(table: IdleTable) -> None:
    session = await table.replica.later_session()
    numbers = BlockNumbers(table.replica.state.znodes)
    lock = await numbers.allocate(session, "0", [])
    assert isinstance(lock, BlockNumberLock)
    await session.close()
    assert await table.replica.session.children(f"{ROOT}/block_numbers/0") == []
    again = await numbers.allocate(table.replica.session, "0", [])
    assert isinstance(again, BlockNumberLock)
    assert again.number == lock.number + 1


async def test_two_concurrent_inserts_on_two_replicas_cannot_get_the_same_number(cluster: Cluster) -> None:
    async with idle_table(cluster, "r1") as one, idle_table(cluster, "r2") as two:
        keys = range(0, 20, 2)
        outcomes = await asyncio.gather(*(one.insert(key) for key in keys), *(two.insert(key + 100) for key in keys))
    names = [outcome.parts[0].part_name for outcome in outcomes]
    assert sorted(names, key=lambda name: PartName.parse(name).min_block) == [f"0_{n}_{n}_0" for n in range(20)]


async def test_the_lock_is_deleted_as_part_of_the_commit_multi(table: IdleTable) -> None:
    sent = table.replica.recorded_multis()
    await table.insert(2)
    log_entry, unlock, *_ = sent[-1]
    assert isinstance(log_entry, Create)
    assert log_entry.path == f"{ROOT}/log/log-"
    assert unlock == Delete(f"{ROOT}/block_numbers/0/block-0000000000")
    assert await table.replica.session.children(f"{ROOT}/block_numbers/0") == []


async def test_the_part_is_named_after_its_block_number(table: IdleTable) -> None:
    await table.insert(2)
    (part,) = (await table.insert(4)).parts
    name = PartName.parse(part.part_name)
    assert (name.partition_id, name.min_block, name.max_block, name.level) == ("0", 1, 1, 0)


async def test_numbers_are_counted_in_each_partition(table: IdleTable) -> None:
    await table.insert(2)
    assert [part.part_name for part in (await table.insert(4, 1)).parts] == ["0_1_1_0", "1_0_0_0"]


async def test_a_high_block_number_is_warned_of(table: IdleTable, monkeypatch: pytest.MonkeyPatch) -> None:
    assert (await table.insert(2)).parts[0].warning == ""
    monkeypatch.setattr(block_number, "HIGH_BLOCK_NUMBER", 1)
    (part,) = (await table.insert(4)).parts
    assert part.status is STORED
    assert f"block number 1 is near the maximum, {LAST_BLOCK_NUMBER}" in part.warning


async def test_the_highest_number_that_was_taken_is_a_metric(table: IdleTable) -> None:
    for key in (2, 4, 1, 6):
        await table.insert(key)
    metrics = {each["metric"]: each["value"] for each in await system_rows(table.replica, "metrics")}
    assert metrics["MaxAllocatedEphemeralLockSequentialNumber"] == 2


@pytest.mark.parametrize("suffix", ["2147483648", "-2147483648", "-0000000001"])
async def test_past_the_end_of_the_counter_no_number_is_taken(table: IdleTable, suffix: str) -> None:
    """A counter of 32 bits goes on below zero; other services count on. Neither names a part."""
    await table.insert(2)
    session = table.replica.session
    real = session.multi

    async def at_the_end(operations: Any) -> Any:
        if not isinstance(operations[0], CheckNotExists):
            return await real(operations)
        path = f"{ROOT}/block_numbers/0/block-{suffix}"
        await session.create(path, ephemeral=True)
        return [None, path]

    session.multi = at_the_end  # type: ignore[method-assign]
    (part,) = (await table.insert(4)).parts
    assert part.status is InsertStatus.NOT_STORED
    assert "maximum block number, 2147483647" in part.error
    assert await session.children(f"{ROOT}/block_numbers/0") == []


# --- a duplicate ----------------------------------------------------------------------------------------------


async def test_the_deduplication_znode_holds_the_name_of_the_part(table: IdleTable) -> None:
    (part,) = (await table.insert(2)).parts
    assert await table.ids() == [part.block_id]
    assert (await table.replica.session.get(f"{IDS}/{part.block_id}"))[0].decode() == part.part_name


async def test_a_known_path_fails_the_multi_with_node_exists_and_its_index_names_it(table: IdleTable) -> None:
    (part,) = (await table.insert(2)).parts
    operations = [CheckNotExists(f"{IDS}/a"), CheckNotExists(f"{IDS}/{part.block_id}"), Create(f"{ROOT}/x")]
    with pytest.raises(MultiFailed) as failed:
        await table.replica.session.multi(operations)
    assert (failed.value.index, type(failed.value.error)) == (1, NodeExists)


async def test_a_duplicate_is_detected_before_a_block_number_is_consumed(table: IdleTable) -> None:
    for _ in range(3):
        await table.insert(2)
    assert (await table.insert(4)).parts[0].part_name == "0_1_1_0"


@pytest.mark.parametrize(("between", "stored"), [(False, "0_1_1_0"), (True, "0_2_2_0")])
async def test_there_is_no_window_in_which_two_replicas_store_the_same_block(
    cluster: Cluster, between: bool, stored: str
) -> None:
    """The check beside the number only spares work: between the two multis the creation of the id tells."""
    async with idle_table(cluster, "r1") as one, idle_table(cluster, "r2") as two:
        await one.insert(4)
        sent = one.replica.recorded_multis()
        one.replica.before("multi_checked" if between else "multi", lambda: two.insert(2))
        (part,) = (await one.insert(2)).parts
        assert (part.status, part.duplicate_of) == (DUPLICATE, stored)
        assert len(sent) == (2 if between else 1)
        if between:
            assert Create(f"{IDS}/{part.block_id}", b"0_1_1_0") in sent[1], "number 1 was taken in vain"
        assert await one.replica.session.children(f"{ROOT}/block_numbers/0") == []
        assert (await one.keys(), await two.keys()) == ([4], [2])


async def test_the_dedup_id_is_a_content_hash_and_not_the_block_number(table: IdleTable) -> None:
    (first,) = (await table.insert(2)).parts
    (second,) = (await table.insert(2, deduplicate_insert=DeduplicateInsert.DISABLE)).parts
    (third,) = (await table.insert(2)).parts
    assert (first.part_name, second.part_name) == ("0_0_0_0", "0_1_1_0")
    assert (third.status, third.block_id, third.part_name) == (DUPLICATE, first.block_id, "0_0_0_0")


async def test_the_insert_reports_that_it_was_deduplicated_of_which_part_and_since_when(table: IdleTable) -> None:
    (first,) = (await table.insert(2)).parts
    stat = await table.replica.session.exists(f"{IDS}/{first.block_id}")
    assert stat is not None
    (again,) = (await table.insert(2)).parts
    assert (again.status, again.part_name, again.removed_rows) == (DUPLICATE, first.part_name, 1)
    assert again.duplicate_since == stat.ctime / 1000


async def test_the_part_log_says_insert_was_deduplicated(table: IdleTable) -> None:
    await table.insert(2)
    await table.insert(2)
    stored, duplicate = await system_rows(table.replica, "part_log")
    assert (stored["error"], duplicate["error"]) == (0, 389)
    assert duplicate["deduplication_block_ids"] == stored["deduplication_block_ids"] == await table.ids()


async def test_duplicate_rows_are_removed_and_the_rest_is_written_with_a_fresh_block_number(table: IdleTable) -> None:
    await table.together(("a", [2]))
    (part,) = (await table.together(("a", [2]), ("b", [4]))).parts
    assert (part.status, part.part_name) == (STORED, "0_1_1_0")
    assert (part.removed_rows, part.rewrites, part.duplicate_of) == (1, 1, "0_0_0_0")
    assert await table.keys() == [2, 4]
    entry = LogEntry.parse((await table.replica.session.get(f"{ROOT}/log/log-0000000001"))[0].decode())
    assert str(entry.new_part) == "0_1_1_0"


async def test_a_duplicate_is_not_free_a_partial_one_is_written_twice_and_a_whole_one_in_vain(
    table: IdleTable, monkeypatch: pytest.MonkeyPatch
) -> None:
    store, written = table.replica.state.store, list[int]()
    real = store.write_temporary

    async def write_temporary(prefix: str, image: PartImage) -> TemporaryPart:
        written.append(image.rows)
        return await real(prefix, image)

    monkeypatch.setattr(store, "write_temporary", write_temporary)
    await table.together(("a", [2]))
    await table.together(("a", [2]), ("b", [4, 6]))
    await table.together(("a", [2]))
    assert written == [1, 3, 2, 1]
    assert len(store.active_parts()) == 2


async def test_rows_that_overlap_are_no_duplicate_of_each_other(table: IdleTable) -> None:
    """'A block that partially overlaps with an existing part is inserted partially': tokens are, not rows."""
    await table.insert(2, 4)
    assert (await table.insert(4, 6)).status is STORED
    assert await table.keys() == [2, 4, 4, 6]


async def test_the_conflicts_are_counted(table: IdleTable) -> None:
    await table.together(("a", [2]), ("b", [4]))
    await table.together(("a", [2]), ("b", [4]), ("c", [6]))
    assert table.count(ProfileEvent.DUPLICATED_INSERTED_BLOCKS) == 2


async def test_the_id_outlives_the_part_that_it_names(table: IdleTable) -> None:
    (first,) = (await table.insert(2)).parts
    state = table.replica.state
    (part,) = state.store.active_parts()
    await table.replica.session.delete(state.znodes.part(first.part_name))
    await state.store.delete(part)
    (again,) = (await table.insert(2)).parts
    assert (again.status, again.part_name) == (DUPLICATE, first.part_name)


async def test_any_operation_may_be_executed_twice_and_the_second_is_a_no_op(table: IdleTable) -> None:
    session = table.replica.session
    await table.insert(2, 1)

    async def everything() -> list[object]:
        folders = ("log", "block_numbers/0", "deduplication_hashes", "replicas/r1/parts")
        return [await session.children(f"{ROOT}/{folder}") for folder in folders] + [await table.keys()]

    before = await everything()
    await table.insert(2, 1)
    assert await everything() == before
