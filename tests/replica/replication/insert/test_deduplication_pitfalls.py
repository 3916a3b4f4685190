"""What operators have met with deduplication, as tests: what is left out is told, and nothing else is left out."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field
from typing import Any

import pytest

from clickhouse_sim.sql.statements.parse import parse_statements
from replica.api.commands import (
    BlockOutcome,
    DeduplicateInsert,
    DropPartition,
    Engine,
    FlushAsyncInserts,
    InsertOptions,
    InsertStatus,
    RowSource,
)
from replica.api.rows import InsertBlock, Scan
from replica.storage.telemetry.part_log import PartEventType
from tests.support.cluster import IMPATIENT, ROOT, Cluster, Replica, definition, eventually, rows

STORED, DUPLICATE, UNKNOWN = InsertStatus.STORED, InsertStatus.DUPLICATE, InsertStatus.UNKNOWN


async def one_replica(cluster: Cluster, **changes: object) -> Replica:
    r1 = await cluster.start("r1")
    await cluster.create_table(**{"partition_by": "", **changes})
    return r1


async def keys(replica: Replica, table: str = "t") -> list[int]:
    return sorted((await replica.server.scan(Scan("default", table))).column("k").to_pylist())


# --- 17: an identical insert seems to disappear ----------------------------------------------------------------


async def test_an_identical_insert_succeeds_and_names_the_part_that_it_is_a_duplicate_of(cluster: Cluster) -> None:
    r1 = await one_replica(cluster)
    (first,) = (await r1.insert(rows(1))).parts

    again = await r1.insert(rows(1))

    assert again.status is DUPLICATE
    (part,) = again.parts
    assert (part.duplicate_of, part.block_id) == (first.part_name, first.block_id)
    told = [row for row in r1.table().state.server.part_log if row.type is PartEventType.NEW_PART]
    assert "already" in told[-1].exception
    assert (await r1.insert(rows(1), insert_deduplication_token="new data")).status is STORED
    assert await keys(r1) == [1, 1]


async def test_the_retry_after_a_crash_names_the_part_from_before_it(cluster: Cluster) -> None:
    r1 = await one_replica(cluster)
    (first,) = (await r1.insert(rows(1))).parts
    await cluster.stop("r1")
    r1 = await cluster.start("r1")
    await cluster.writable()

    (part,) = (await r1.insert(rows(1))).parts

    assert (part.status, part.duplicate_of) == (DUPLICATE, first.part_name)
    assert await keys(r1) == [1]


# --- 18: rows that were removed come again -----------------------------------------------------------------------


async def test_a_dropped_partition_forgets_its_blocks_so_that_they_may_come_again(cluster: Cluster) -> None:
    r1 = await one_replica(cluster)
    await r1.insert(rows(1))
    await r1.server.execute(DropPartition("default", "t", "all"))

    assert (await r1.insert(rows(1))).status is STORED
    assert await keys(r1) == [1]


# --- 19: other blocks of the same rows ---------------------------------------------------------------------------


async def in_blocks(replica: Replica, size: int, token: str) -> list[BlockOutcome]:
    """Twelve rows in blocks of a size, as an INSERT under a max_block_size sends them."""
    return [
        await replica.server.insert(
            InsertBlock(
                "default",
                "t",
                InsertOptions(insert_deduplication_token=token),
                number,
                rows(*range(number * size, number * size + size)),
            )
        )
        for number in range(12 // size)
    ]


@pytest.mark.parametrize(("token", "stored_again"), [("", 3), ("one token", 1)])
async def test_the_same_rows_in_other_blocks_are_not_recognised_and_the_ids_tell_why(
    cluster: Cluster, token: str, stored_again: int
) -> None:
    """Under one token the number of a block counts, and its rows do not: what is no longer covered comes anew."""
    r1 = await one_replica(cluster)
    await in_blocks(r1, 6, token)
    known = {part.block_id for outcome in await in_blocks(r1, 6, token) for part in outcome.parts}

    smaller = await in_blocks(r1, 4, token)

    assert [outcome.status for outcome in smaller].count(STORED) == stored_again
    for outcome in smaller:
        assert (outcome.parts[0].block_id in known) is (outcome.status is DUPLICATE)
    assert {outcome.data_hash_computations for outcome in smaller} == ({0} if token else {1})


# --- 20: between a table and its view ------------------------------------------------------------------------------


@dataclass
class CrashBetween:
    """r1 reaches nobody any more from the moment when it first asks for something of the target."""

    happened: asyncio.Event = field(default_factory=asyncio.Event)

    def loses(self, label: str) -> bool:
        if label.startswith("r1 ") and self.happened.is_set():
            return True
        if label.startswith("r1 ") and " request " in label and "/clickhouse/tables/01/big/block" in label:
            self.happened.set()
        return label.startswith("r1 ") and self.happened.is_set()


@pytest.mark.parametrize("elsewhere", [False, True])
@pytest.mark.parametrize("token", ["", "a"])
async def test_a_retry_after_a_crash_between_table_and_view_leaves_both_exactly_once(
    cluster: Cluster, elsewhere: bool, token: str
) -> None:
    cluster.settings = IMPATIENT
    await cluster.start("r1")
    await cluster.start("r2")
    await cluster.create_table(partition_by="")
    for replica in cluster.replicas.values():
        await replica.server.execute(
            definition(table="big", partition_by="", zookeeper_path="/clickhouse/tables/{shard}/big")
        )
        (view,) = parse_statements("CREATE MATERIALIZED VIEW mv TO big AS SELECT k * 10 AS k, v FROM t")
        await replica.server.execute(view)  # type: ignore[arg-type]
    r1 = cluster.replicas["r1"]
    await cluster.settled()
    for replica in cluster.replicas.values():
        await eventually(lambda replica=replica: not replica.table("big").state.is_readonly)
    crash = CrashBetween()
    cluster.loses = crash.loses
    inserting = asyncio.create_task(r1.insert(rows(1, 2), insert_deduplication_token=token))
    await crash.happened.wait()
    inserting.cancel()
    await asyncio.gather(inserting, return_exceptions=True)
    await cluster.kill("r1")
    cluster.loses = lambda label: False
    session = await cluster.session()
    assert await session.children(f"{ROOT}/deduplication_hashes"), "the block is in its table"
    assert not await session.children("/clickhouse/tables/01/big/deduplication_hashes"), "and not behind the view"
    r1 = await cluster.start("r1")
    await cluster.writable()
    for replica in cluster.replicas.values():
        await eventually(lambda replica=replica: not replica.table("big").state.is_readonly)
    retried = cluster.replicas["r2"] if elsewhere else r1

    outcome = await retried.insert(rows(1, 2), insert_deduplication_token=token)
    again = await retried.insert(rows(1, 2), insert_deduplication_token=token)

    assert outcome.parts[0].status is DUPLICATE
    assert outcome.views[0].parts[0].status is STORED
    assert again.status is DUPLICATE
    await session.close()
    await cluster.settled()
    assert await keys(retried) == [1, 2]
    assert await keys(retried, "big") == [10, 20]


# --- 21: which setting decided -------------------------------------------------------------------------------------

COMPATIBLE = {"deduplicate_insert": DeduplicateInsert.BACKWARD_COMPATIBLE_CHOICE}
DISABLED = {"deduplicate_insert": DeduplicateInsert.DISABLE}
OLD_IDS = {"insert_deduplication_version": "old_separate_hashes"}
NOT_REPLICATED: dict[str, object] = {"engine": Engine.MERGE_TREE, "zookeeper_path": "", "replica_name": ""}

BY_ENABLE = "on: deduplicate_insert = enable"
BY_DISABLE = "off: deduplicate_insert = disable"
NO_WINDOW = "off: replicated_deduplication_window = 0"


def by(setting: str) -> str:
    """The line when an older switch decides."""
    return f"{'on' if setting.endswith('1') else 'off'}: {setting} (deduplicate_insert = backward_compatible_choice)"


REPEATS = (("sync", "sync"), ("async", "async"), ("sync", "async"), ("async", "sync"))


@dataclass(frozen=True)
class Cell:
    """A setting of the table and the insert: the line for either kind of insert, and the rows there are after a
    repetition, in the order of REPEATS."""

    sync: str
    is_async: str
    rows: tuple[int, int, int, int]
    options: dict[str, Any] = field(default_factory=dict)
    table: dict[str, Any] = field(default_factory=dict)

    def line(self, kind: str) -> str:
        return self.sync if kind == "sync" else self.is_async


# What the settings of synchronous inserts say is compared with the real engine in test_deduplication_mode.py. It is
# embedded: there insert_deduplicate decides for async_insert = 1 too, as if no insert was queued. So the other half
# follows DeduplicateInsert.cpp: either kind has an older switch.
CELLS = {
    "nothing": Cell(BY_ENABLE, BY_ENABLE, (1, 1, 1, 1)),
    "a token": Cell(BY_ENABLE, BY_ENABLE, (1, 1, 1, 1), {"insert_deduplication_token": "t"}),
    "older switches off": Cell(
        BY_ENABLE, BY_ENABLE, (1, 1, 1, 1), {"insert_deduplicate": False, "async_insert_deduplicate": False}
    ),
    "disable": Cell(BY_DISABLE, BY_DISABLE, (2, 2, 2, 2), DISABLED),
    "disable, older switches on": Cell(
        BY_DISABLE, BY_DISABLE, (2, 2, 2, 2), {**DISABLED, "async_insert_deduplicate": True}
    ),
    "disable, a token": Cell(BY_DISABLE, BY_DISABLE, (2, 2, 2, 2), {**DISABLED, "insert_deduplication_token": "t"}),
    "compatible": Cell(by("insert_deduplicate = 1"), by("async_insert_deduplicate = 0"), (1, 2, 2, 2), COMPATIBLE),
    "compatible, a token": Cell(
        by("insert_deduplicate = 1"),
        by("async_insert_deduplicate = 0"),
        (1, 2, 2, 2),
        {**COMPATIBLE, "insert_deduplication_token": "t"},
    ),
    "compatible, both on": Cell(
        by("insert_deduplicate = 1"),
        by("async_insert_deduplicate = 1"),
        (1, 1, 1, 1),
        {**COMPATIBLE, "async_insert_deduplicate": True},
    ),
    "compatible, both off": Cell(
        by("insert_deduplicate = 0"),
        by("async_insert_deduplicate = 0"),
        (2, 2, 2, 2),
        {**COMPATIBLE, "insert_deduplicate": False},
    ),
    "compatible, only asynchronous on": Cell(
        by("insert_deduplicate = 0"),
        by("async_insert_deduplicate = 1"),
        (2, 1, 2, 2),
        {**COMPATIBLE, "insert_deduplicate": False, "async_insert_deduplicate": True},
    ),
    "no window": Cell(
        NO_WINDOW, NO_WINDOW, (2, 2, 2, 2), table={"settings": {"replicated_deduplication_window": "0"}}
    ),
    "no window, disable": Cell(
        BY_DISABLE, BY_DISABLE, (2, 2, 2, 2), DISABLED, {"settings": {"replicated_deduplication_window": "0"}}
    ),
    "old ids": Cell(BY_ENABLE, BY_ENABLE, (1, 1, 2, 2), table={"settings": OLD_IDS}),
    "old ids, no window for asynchronous ones": Cell(
        BY_ENABLE,
        "off: replicated_deduplication_window_for_async_inserts = 0",
        (1, 2, 2, 2),
        table={"settings": {**OLD_IDS, "replicated_deduplication_window_for_async_inserts": "0"}},
    ),
    "old ids, no window for synchronous ones": Cell(
        NO_WINDOW,
        BY_ENABLE,
        (2, 1, 2, 2),
        table={"settings": {**OLD_IDS, "replicated_deduplication_window": "0"}},
    ),
    "not replicated": Cell(
        "off: non_replicated_deduplication_window = 0",
        "off: non_replicated_deduplication_window = 0",
        (2, 2, 2, 2),
        table=NOT_REPLICATED,
    ),
    "not replicated, a window": Cell(
        BY_ENABLE,
        BY_ENABLE,
        (1, 1, 1, 1),
        table={**NOT_REPLICATED, "settings": {"non_replicated_deduplication_window": "10"}},
    ),
}


async def of_kind(replica: Replica, kind: str, key: int, options: dict[str, Any], **more: object) -> BlockOutcome:
    """An insert of a row; a token is the row's own, so that the repetitions have nothing to do with each other."""
    token = {"insert_deduplication_token": f"t{key}"} if "insert_deduplication_token" in options else {}
    queued = {"async_insert": kind == "async", "async_insert_max_query_number": 1}
    return await replica.insert(rows(key), **{**options, **token, **queued, **more})


@pytest.mark.parametrize("cell", CELLS.values(), ids=list(CELLS))
async def test_every_insert_of_either_kind_says_in_one_line_which_setting_decided_and_a_repetition_goes_by_it(
    cluster: Cluster, cell: Cell
) -> None:
    r1 = await cluster.start("r1")
    await r1.server.execute(definition(**{"partition_by": "", **cell.table}))
    if "engine" not in cell.table:
        await cluster.writable()
    for key, repeat in enumerate(REPEATS):
        outcomes = [await of_kind(r1, kind, key, cell.options) for kind in repeat]
        assert [outcome.deduplication for outcome in outcomes] == [cell.line(kind) for kind in repeat]
        assert outcomes[0].status is STORED
        assert outcomes[1].status is (DUPLICATE if cell.rows[key] == 1 else STORED), repeat
    stored = await keys(r1)
    assert tuple(stored.count(key) for key in range(len(REPEATS))) == cell.rows


@pytest.mark.parametrize(
    "cell", {cell.is_async: cell for cell in CELLS.values()}.values(), ids=lambda cell: cell.is_async
)
async def test_who_does_not_wait_for_the_flush_is_told_the_same_line_and_the_flush_goes_by_it(
    cluster: Cluster, cell: Cell
) -> None:
    r1 = await cluster.start("r1")
    await r1.server.execute(definition(**{"partition_by": "", **cell.table}))
    if "engine" not in cell.table:
        await cluster.writable()
    later = {"wait_for_async_insert": False, "async_insert_max_query_number": 3}
    for _ in range(2):
        outcome = await of_kind(r1, "async", 1, cell.options, **later)
        assert (outcome.status, outcome.deduplication) == (InsertStatus.QUEUED, cell.is_async)
    await r1.server.execute(FlushAsyncInserts())
    assert len(await keys(r1)) == cell.rows[REPEATS.index(("async", "async"))], "two equal ones of one flush"


@pytest.mark.parametrize("is_async", [False, True])
async def test_the_rows_of_a_select_do_not_wait_and_their_own_setting_decides(
    cluster: Cluster, is_async: bool
) -> None:
    r1 = await one_replica(cluster)
    options = {"row_source": RowSource.UNSTABLE_SELECT, "async_insert": is_async, "wait_for_async_insert": False}
    line = "off: deduplicate_insert_select = enable_when_possible, and the SELECT is not stable"
    outcomes = [await r1.insert(rows(1), **options) for _ in range(2)]
    assert [(outcome.status, outcome.deduplication) for outcome in outcomes] == [(STORED, line)] * 2


# --- 22: an id of the rows of a partition --------------------------------------------------------------------------


@pytest.mark.parametrize(("version", "count"), [("old_separate_hashes", 3), ("new_unified_hash", 4)])
async def test_another_insert_with_equal_rows_in_one_partition_is_taken_whole_by_new_ids(
    cluster: Cluster, version: str, count: int
) -> None:
    r1 = await one_replica(cluster, partition_by="k % 2", settings={"insert_deduplication_version": version})
    await r1.insert(rows(1, 2))
    outcome = await r1.insert(rows(1, 4))

    assert outcome.status is STORED
    assert await r1.count() == count
    assert (outcome.parts[0].status is DUPLICATE) is (count == 3), "an old id takes the partition for a duplicate"
