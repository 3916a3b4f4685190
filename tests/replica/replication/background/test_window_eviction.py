"""What is said of the window of deduplication, sentence by sentence: each is true here, of both kinds of tables.

Where a sentence says it less exactly than it is, docs/concepts/replication.md has it, and a test beside.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from dataclasses import dataclass, replace
from typing import Any

import pytest

from coordinator.clients.local_service import LocalService
from replica.api.commands import Engine, InsertStatus
from replica.api.rows import Scan
from replica.dedup.local_log import LocalLog
from replica.definition.metadata.settings import MergeTreeSettings
from replica.protocol.part_name import MAX_LEVEL, PartName
from replica.replication.background.deduplication_window import DeduplicationId, DeduplicationWindows, outside_window
from tests.support.cluster import Cluster, Replica, definition, rows
from tests.support.idle_table import IdleTable, idle_table

STORED, DUPLICATE = InsertStatus.STORED, InsertStatus.DUPLICATE
HOUR = 3600.0


@dataclass
class SetClock:
    """A wall clock that a test sets."""

    seconds: float = 1_000_000_000.0

    def __call__(self) -> float:
        return self.seconds

    def now(self) -> float:
        return self.seconds


async def clean_up(table: IdleTable) -> None:
    await DeduplicationWindows(table.replica.state, table.replica.session).forget_outside()


# --- in the coordination service ------------------------------------------------------------------------------


@pytest.fixture
def clock(cluster: Cluster) -> SetClock:
    """The coordination service's."""
    clock = SetClock()
    cluster.service = LocalService(clock, tick_seconds=0.5)
    return clock


@pytest.fixture
async def table(cluster: Cluster, clock: SetClock) -> AsyncIterator[IdleTable]:
    async with idle_table(cluster) as made:
        yield made


@pytest.mark.parametrize("token", ["", "t"])
async def test_a_retry_after_the_original_has_aged_out_is_inserted_twice(
    cluster: Cluster, clock: SetClock, token: str
) -> None:
    """A token's id is 'stable across retries forever'; what is remembered of it is not."""
    async with idle_table(cluster, replicated_deduplication_window="1") as table:
        await table.insert(2, insert_deduplication_token=token)
        clock.seconds += 1
        await table.insert(4)
        assert (await table.insert(2, insert_deduplication_token=token)).status is DUPLICATE
        await clean_up(table)
        assert (await table.insert(2, insert_deduplication_token=token)).status is STORED
        assert await table.keys() == [2, 2, 4]


async def test_a_window_of_nothing_turns_deduplication_off(cluster: Cluster) -> None:
    async with idle_table(cluster, replicated_deduplication_window="0") as table:
        outcomes = [await table.insert(2) for _ in range(2)]
        assert [outcome.status for outcome in outcomes] == [STORED, STORED]
        assert outcomes[0].deduplication == "off: replicated_deduplication_window = 0"
        assert await table.ids() == []


async def test_each_inserted_block_costs_one_znode_for_each_of_its_partitions(table: IdleTable) -> None:
    await table.insert(2)
    assert len(await table.ids()) == 1
    await table.insert(1, 2, 3, 4)
    assert len(await table.ids()) == 3


async def test_the_window_counts_those_znodes_and_not_blocks(cluster: Cluster) -> None:
    async with idle_table(cluster, replicated_deduplication_window="2") as table:
        await table.insert(2)
        await table.insert(4, 1)
        await clean_up(table)
        assert len(await table.ids()) == 2


def test_a_burst_is_bounded_by_the_count_and_a_slow_trickle_by_the_time() -> None:
    def kept(every_ms: int) -> int:
        ids = [DeduplicationId(str(number), number * every_ms, 0) for number in range(20_000)]
        return len(ids) - len(outside_window(ids, 10_000, 3600))

    assert kept(every_ms=1) == 10_000, "20 seconds old, all of them"
    assert kept(every_ms=60_000) == 61, "one a minute: those of an hour"


async def test_the_only_record_is_stored_forever(table: IdleTable, clock: SetClock) -> None:
    await table.insert(2)
    clock.seconds += 10 * 365 * 24 * HOUR
    await clean_up(table)
    assert (await table.insert(2)).status is DUPLICATE


async def test_a_table_in_which_nobody_inserts_forgets_nothing_until_somebody_does(
    table: IdleTable, clock: SetClock
) -> None:
    await table.insert(2)
    clock.seconds += 1
    await table.insert(4)
    clock.seconds += 2 * HOUR
    await clean_up(table)
    assert len(await table.ids()) == 2
    await table.insert(6)
    await clean_up(table)
    assert len(await table.ids()) == 1


@pytest.mark.parametrize("jump", [-1000 * HOUR, 1000 * HOUR])
async def test_a_jump_of_the_servers_clock_neither_empties_the_window_nor_keeps_it_full(
    table: IdleTable, clock: SetClock, jump: float
) -> None:
    state = table.replica.state
    await table.insert(2)
    state.environment = replace(state.environment, clock=SetClock(state.now() + jump))
    await table.insert(4)
    await clean_up(table)
    assert len(await table.ids()) == 2
    clock.seconds += 2 * HOUR
    await table.insert(6)
    await clean_up(table)
    assert len(await table.ids()) == 1


@pytest.mark.parametrize(("jump", "forgotten"), [(2 * HOUR, 2), (-2 * HOUR, 4)])
async def test_a_jump_of_the_coordination_services_clock_counts_as_time_that_passed(
    table: IdleTable, clock: SetClock, jump: float, forgotten: int
) -> None:
    """'A clock jump cannot cause the history to evaporate' is true of the servers' clocks, not of that of ctime."""
    await table.insert(2)
    clock.seconds += jump
    await table.insert(4)
    await clean_up(table)
    for key in (2, 4):
        assert (await table.insert(key)).status is (STORED if key == forgotten else DUPLICATE)


async def test_the_deletions_are_issued_in_parallel(cluster: Cluster) -> None:
    async with idle_table(cluster, replicated_deduplication_window="1") as table:
        for key in range(0, 12, 2):
            await table.insert(key)
        session, under_way, most = table.replica.session, [0], [0]
        real = session.delete

        async def delete(path: str, version: int) -> None:
            under_way[0] += 1
            most[0] = max(most[0], under_way[0])
            await asyncio.sleep(0)
            await real(path, version)
            under_way[0] -= 1

        session.delete = delete  # type: ignore[assignment]
        await clean_up(table)
        assert len(await table.ids()) == 1
        assert most == [5]


# --- in a local log -------------------------------------------------------------------------------------------


async def plain(cluster: Cluster, window: int) -> Replica:
    """A server whose table t is not replicated."""
    r1 = await cluster.start("r1")
    settings = {"non_replicated_deduplication_window": str(window)} if window else {}
    engine: dict[str, Any] = {"engine": Engine.MERGE_TREE, "zookeeper_path": "", "replica_name": ""}
    await r1.server.execute(definition(**engine, settings=settings))
    return r1


def test_the_window_of_a_table_that_is_not_replicated_is_off_by_default() -> None:
    assert MergeTreeSettings.from_text({}).non_replicated_deduplication_window == 0


async def test_the_hash_sums_are_written_to_a_local_file_with_a_line_for_each_part(cluster: Cluster) -> None:
    r1 = await plain(cluster, 10)
    parts = (await r1.insert(rows(1, 2))).parts
    (file,) = (cluster.folder / "r1/data/default/t/deduplication_logs").iterdir()
    assert file.read_text() == "".join(f"1\t{part.part_name}\t{part.block_id}\n" for part in parts)
    session = await cluster.session()
    assert await session.children("/clickhouse") == ["sessions"], "and nothing into the coordination service"


async def test_the_hash_sum_covers_the_whole_inserted_block_there_too(cluster: Cluster) -> None:
    r1 = await plain(cluster, 10)
    await r1.insert(rows(1, 2))
    assert (await r1.insert(rows(2))).status is STORED
    assert (await r1.insert(rows(1, 2))).status is DUPLICATE


async def test_the_sink_does_not_fail_counts_the_conflict_and_the_part_log_says_insert_was_deduplicated(
    cluster: Cluster,
) -> None:
    r1 = await plain(cluster, 10)
    for _ in range(2):
        (part,) = (await r1.insert(rows(2))).parts
    assert (part.status, part.duplicate_of) == (DUPLICATE, "0_1_1_0")
    assert await r1.count() == 1, "the part is not committed"
    counts = {row["event"]: row["value"] for row in (await r1.server.scan(Scan("system", "events"))).to_pylist()}
    assert counts["DuplicatedInsertedBlocks"] == 1
    log = (await r1.server.scan(Scan("system", "part_log"))).to_pylist()
    assert [(row["error"], row["deduplication_block_ids"]) for row in log] == [
        (0, [part.block_id]),
        (389, [part.block_id]),
    ]


def test_the_map_evicts_the_first_that_came_in_not_the_one_that_was_asked_for_least_lately() -> None:
    log = LocalLog(2, {})
    log.add(PartName.inserted("all", 1), ["a"])
    log.add(PartName.inserted("all", 2), ["b"])
    assert list(log.known(["a"])) == ["a"], "to be asked for does not make it younger"
    log.add(PartName.inserted("all", 3), ["c"])
    assert list(log.known(["a", "b", "c"])) == ["b", "c"]


@pytest.mark.parametrize("dropped", [False, True])
def test_how_often_files_begin_matters_only_after_drops_since_files_count_records_and_not_ids(dropped: bool) -> None:
    """'Only affects how many files exist on disk, not the semantics': then a start may know fewer than the window."""
    log, files = LocalLog(2, {}), dict[int, str]()
    log.add(PartName.inserted("all", 1), ["first"])
    for number in range(2, 6) if dropped else [2]:
        log.drop(PartName("p", 0, 99, MAX_LEVEL))
        log.add(PartName.inserted("p", number), [f"p_{number}"])
        for file, unsaved in log.begin_saving().items():
            files[file] = unsaved.text if unsaved.anew else files[file] + unsaved.text
        for gone in log.outdated:
            files.pop(gone, None)
        log.saved()
    assert list(log.known(["first"])) == ["first"]
    assert list(LocalLog(2, files).known(["first"])) == ([] if dropped else ["first"])
