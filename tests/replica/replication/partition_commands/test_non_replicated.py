"""Partition commands of tables that are not replicated: what goes, what comes, what the deduplication log is told."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from dataclasses import replace

import pytest

from replica.api.commands import (
    AttachPartition,
    DropDetached,
    DropPart,
    DropPartition,
    ForgetPartition,
    InsertStatus,
    MovePartition,
    OptimizeTable,
    PartitionCommand,
    ReplacePartition,
)
from replica.api.errors import ClickHouseError
from replica.dedup.local_log import LocalLog
from replica.storage.parts.local_log_files import LocalLogFiles
from replica.storage.parts.part_store import PartStore
from tests.replica.server.engines.test_merge_tree import Plain
from tests.support.cluster import Cluster, eventually

ALL = DropPartition("default", "t")
ODD = replace(ALL, partition="1")


@pytest.fixture
async def t(cluster: Cluster) -> AsyncIterator[Plain]:
    made = Plain(cluster, await cluster.start("r1"))
    await made.create()
    return made


async def lines(t: Plain) -> list[list[str]]:
    (only,) = t.logs().values()
    return only


async def detached(t: Plain) -> list[str]:
    return [row["name"] for row in await t.rows_of("detached_parts")]


async def test_what_was_dropped_may_come_again_and_the_rest_is_still_known(t: Plain) -> None:
    await t.insert(1, 2)
    await t.insert(3)
    await t.execute(ODD)
    assert (t.active(), await t.keys()) == (["0_2_2_0"], [2])
    assert (await lines(t))[3:] == [["2", "1_1_1_0"], ["2", "1_3_3_0"]]
    again = await t.insert(1, 2)
    assert [part.status for part in again.parts] == [InsertStatus.STORED, InsertStatus.DUPLICATE]
    await t.restart()
    assert (await t.insert(3)).status is InsertStatus.STORED
    assert (await t.insert(1, 2)).status is InsertStatus.DUPLICATE
    assert await t.keys() == [1, 2, 3]


async def test_a_merged_part_takes_the_ids_of_all_that_it_was_made_of(t: Plain) -> None:
    await t.insert(1)
    await t.insert(3)
    await t.execute(OptimizeTable("default", "t"))
    await t.execute(DropPart("default", "t", "1_1_2_1"))
    assert (await lines(t))[2:] == [["2", "1_1_1_0"], ["2", "1_2_2_0"]]
    assert (t.active(), [row["name"] for row in await t.rows_of("parts")]) == ([], [])
    await t.restart()
    assert t.active() == []


async def test_truncate_leaves_nothing_and_knows_nothing(t: Plain) -> None:
    await t.insert(1, 2)
    await t.execute(ALL)
    assert (await t.keys(), (await t.insert(1, 2)).status) == ([], InsertStatus.STORED)


async def test_of_nothing_nothing_is_dropped(t: Plain) -> None:
    await t.insert(1)
    await t.execute(replace(ALL, partition="0"))
    assert (t.active(), await lines(t)) == (["1_1_1_0"], [["1", "1_1_1_0"]])


async def test_detached_parts_come_back_under_new_numbers_and_without_ids(t: Plain) -> None:
    await t.insert(1, 2)
    await t.execute(replace(ODD, detach=True))
    assert (t.active(), await detached(t)) == (["0_2_2_0"], ["1_1_1_0"])
    assert (await lines(t))[2:] == [["2", "1_1_1_0"]]
    await t.execute(AttachPartition("default", "t", partition="1"))
    assert (t.active(), await detached(t), await t.keys()) == (["0_2_2_0", "1_3_3_0"], [], [1, 2])
    assert (await t.insert(1)).status is InsertStatus.STORED  # as ClickHouse: an attached part is not known
    await t.restart()
    assert await t.keys() == [1, 1, 2]


async def test_one_part_is_detached_attached_and_removed_by_name(t: Plain) -> None:
    await t.insert(1)
    await t.insert(3)
    for name in ("1_1_1_0", "1_2_2_0"):
        await t.execute(DropPart("default", "t", name, detach=True))
    await t.execute(AttachPartition("default", "t", part="1_2_2_0"))
    await t.execute(DropDetached("default", "t", part="1_1_1_0", allow_drop_detached=True))
    assert (t.active(), await detached(t), await t.keys()) == (["1_3_3_0"], [], [3])


@pytest.mark.parametrize(
    ("command", "name"),
    [
        (DropPart("default", "t", "1_9_9_0"), "NO_SUCH_DATA_PART"),
        (DropPart("default", "t", "garbage"), "BAD_DATA_PART_NAME"),
        (AttachPartition("default", "t", part="1_9_9_0"), "BAD_DATA_PART_NAME"),
        (AttachPartition("default", "t", part="../x"), "BAD_DATA_PART_NAME"),
        (replace(ALL, partition_id="a_b"), "INVALID_PARTITION_VALUE"),
        (DropDetached("default", "t", part="1_9_9_0"), "SUPPORT_IS_DISABLED"),
        (DropDetached("default", "t", part="1_9_9_0", allow_drop_detached=True), "BAD_DATA_PART_NAME"),
        (ForgetPartition("default", "t", partition="1"), "NOT_IMPLEMENTED"),
        (ReplacePartition("default", "t", "default", "u", partition="1"), "UNKNOWN_TABLE"),
        (MovePartition("default", "t", "default", "u", partition="1"), "UNKNOWN_TABLE"),
    ],
)
async def test_what_cannot_be_done_is_refused_and_changes_nothing(
    t: Plain, command: PartitionCommand, name: str
) -> None:
    await t.insert(1)
    with pytest.raises(ClickHouseError) as caught:
        await t.execute(command)
    assert (caught.value.name, t.active(), await lines(t)) == (name, ["1_1_1_0"], [["1", "1_1_1_0"]])


async def test_a_part_that_does_not_fit_stays_detached(t: Plain) -> None:
    await t.insert(1)
    await t.execute(replace(ODD, detach=True))
    (t.folder.parent / "detached/1_1_1_0/data.bin").write_bytes(b"rotten")
    with pytest.raises(ClickHouseError):
        await t.execute(AttachPartition("default", "t", partition="1"))
    assert (t.active(), await detached(t)) == ([], ["1_1_1_0"])


async def test_a_part_that_the_disk_keeps_counts_on_and_is_known(t: Plain, monkeypatch: pytest.MonkeyPatch) -> None:
    await t.insert(1)
    await t.insert(3)
    delete = PartStore.delete_dropped

    async def refuse_second(self: PartStore, drop_range: object) -> object:
        if str(drop_range) == "1_2_2_0":
            raise OSError("read-only file system")
        return await delete(self, drop_range)  # type: ignore[arg-type]

    with monkeypatch.context() as patched:
        patched.setattr(PartStore, "delete_dropped", refuse_second)
        with pytest.raises(OSError, match="read-only"):
            await t.execute(ODD)
    assert (t.active(), await t.keys()) == (["1_2_2_0"], [3])
    assert [(await t.insert(key)).status for key in (1, 3)] == [InsertStatus.STORED, InsertStatus.DUPLICATE]
    await t.execute(ODD)
    await t.restart()
    assert await t.keys() == []


async def test_a_drop_that_died_before_it_told_the_log_is_told_again(
    t: Plain, monkeypatch: pytest.MonkeyPatch
) -> None:
    await t.insert(1, 2)

    async def refuse(*_: object, **__: object) -> None:
        raise OSError("no space left on device")

    with monkeypatch.context() as patched:
        patched.setattr(LocalLogFiles, "save", refuse)
        with pytest.raises(OSError, match="no space"):
            await t.execute(ODD)
    await t.restart()
    assert (t.active(), (await t.insert(1, 2)).status) == (["0_2_2_0"], InsertStatus.DUPLICATE)
    await t.execute(ODD)
    again = await t.insert(1, 2)
    assert [part.status for part in again.parts] == [InsertStatus.STORED, InsertStatus.DUPLICATE]


async def test_no_new_part_gets_the_name_that_a_known_id_has(t: Plain, monkeypatch: pytest.MonkeyPatch) -> None:
    await t.insert(1)
    with monkeypatch.context() as patched:
        patched.setattr(LocalLog, "drop", lambda *_: None)  # it dies before it tells the log
        await t.execute(DropPart("default", "t", "1_1_1_0"))
    await t.restart()
    assert (await t.insert(3)).parts[0].part_name == "1_2_2_0"


async def test_a_merge_of_what_is_dropped_is_in_vain(t: Plain, monkeypatch: pytest.MonkeyPatch) -> None:
    await t.insert(1)
    await t.insert(3)
    write = PartStore.write_temporary

    async def drop_first(self: PartStore, *arguments: object) -> object:
        await t.execute(ODD)
        return await write(self, *arguments)  # type: ignore[arg-type]

    with monkeypatch.context() as patched:
        patched.setattr(PartStore, "write_temporary", drop_first)
        with pytest.raises(ClickHouseError) as caught:
            await t.execute(OptimizeTable("default", "t"))
    assert (caught.value.name, t.active()) == ("ABORTED", [])
    assert (await t.insert(1)).status is InsertStatus.STORED


# --- what a crash or a cancellation interrupts in detached/ -----------------------------------------------------


async def test_what_a_crash_has_stranded_in_detached_stays_and_blocks_nothing(t: Plain) -> None:
    await t.insert(1, 2)
    await t.execute(replace(ALL, detach=True))
    folder = t.folder.parent / "detached"
    (folder / "1_1_1_0").copy(folder / "attaching_1_1_1_0")
    (folder / "0_2_2_0").copy(folder / "deleting_0_2_2_0")
    await t.restart()
    await t.execute(DropDetached("default", "t", "0", allow_drop_detached=True))
    await t.execute(AttachPartition("default", "t"))
    assert await t.keys() == [1]
    assert await detached(t) == ["attaching_1_1_1_0", "deleting_0_2_2_0"]


@pytest.mark.parametrize(
    "command", [AttachPartition("default", "t"), DropDetached("default", "t", "1", allow_drop_detached=True)]
)
async def test_who_is_cancelled_leaves_nothing_half_done_in_detached(t: Plain, command: PartitionCommand) -> None:
    await t.insert(1)
    for steps in range(12):
        await t.execute(replace(ODD, detach=True))
        asking = asyncio.create_task(t.execute(command))
        for _ in range(steps):
            await asyncio.sleep(0.0005)
        asking.cancel()
        await asyncio.wait([asking])
        await eventually(
            lambda: not [each for each in (t.folder.parent / "detached").iterdir() if "ing_" in each.name]
        )
