"""Asynchronous inserts of a server: together in one block, told apart in the answers, safe to send again."""

from __future__ import annotations

import asyncio
import gc
from dataclasses import replace

import pyarrow as pa
import pytest

from replica.api.commands import (
    BlockOutcome,
    DeduplicateInsert,
    DropTable,
    FlushAsyncInserts,
    InsertOptions,
    InsertStatus,
    PartOutcome,
    RowSource,
    ViewOutcome,
)
from replica.api.errors import (
    Aborted,
    ClickHouseError,
    InvalidSettingValue,
    MemoryLimitExceeded,
    UnknownStatusOfInsert,
    UnknownTable,
)
from replica.api.rows import InsertBlock, Scan
from replica.dedup.mode import Deduplication
from replica.definition.metadata.table_structure import TableStructure
from replica.replication.async_insert.queue import MOST_FLUSHED, AsyncInserts, _exception
from replica.schema import conform
from tests.support.cluster import ROOT, Cluster, Replica, definition, eventually, let_run, rows

SLOW = 60_000
"""Nobody waits for so many milliseconds: something else flushes."""


async def started(cluster: Cluster) -> Replica:
    r1 = await cluster.start("r1")
    await r1.server.execute(definition())
    return r1


def sent(r1: Replica, *keys: int, **options: object) -> asyncio.Task[BlockOutcome]:
    slow = {"async_insert_busy_timeout_min_ms": SLOW, "async_insert_busy_timeout_max_ms": SLOW}
    changed = {**slow, "async_insert": True, **options}
    return asyncio.create_task(r1.insert(rows(*keys), **changed))


def statuses(outcomes: list[BlockOutcome]) -> list[InsertStatus]:
    return [outcome.status for outcome in outcomes]


async def flushed(r1: Replica, *waiting: asyncio.Task[BlockOutcome]) -> list[BlockOutcome]:
    await let_run()
    await r1.server.execute(FlushAsyncInserts())
    return await asyncio.gather(*waiting)


async def test_inserts_that_wait_become_one_part_and_each_is_told_its_own_fate(cluster: Cluster) -> None:
    r1 = await started(cluster)
    one, two = await flushed(r1, sent(r1, 2), sent(r1, 4, 6))
    assert statuses([one, two]) == [InsertStatus.STORED] * 2
    assert (one.rows, two.rows) == (1, 2)
    assert one.parts[0].part_name == two.parts[0].part_name
    assert one.parts[0].block_id != two.parts[0].block_id
    assert len(await r1.active_parts()) == 1


async def test_a_token_is_registered_only_in_partitions_where_it_has_rows(cluster: Cluster) -> None:
    r1 = await started(cluster)
    even, odd = await flushed(r1, sent(r1, 2), sent(r1, 3))
    assert [part.partition_id for part in even.parts] == ["0"]
    assert [part.partition_id for part in odd.parts] == ["1"]
    session = await cluster.session()
    ids = await session.children(f"{ROOT}/deduplication_hashes")
    await session.close()
    assert sorted(ids) == sorted([even.parts[0].block_id, odd.parts[0].block_id])


async def test_different_tokens_go_together_and_each_is_known_again(cluster: Cluster) -> None:
    r1 = await started(cluster)
    told = await flushed(
        r1, sent(r1, 2, insert_deduplication_token="a"), sent(r1, 4, 6, insert_deduplication_token="b")
    )
    assert [outcome.parts[0].part_name for outcome in told] == ["0_0_0_0"] * 2
    again = await flushed(
        r1, sent(r1, 10, 12, insert_deduplication_token="b"), sent(r1, 14, insert_deduplication_token="c")
    )
    assert statuses(again) == [InsertStatus.DUPLICATE, InsertStatus.STORED]
    assert sorted((await r1.server.scan(Scan("default", "t"))).column("k").to_pylist()) == [2, 4, 6, 14]


async def test_other_columns_do_not_go_together(cluster: Cluster) -> None:
    r1 = await started(cluster)
    options = InsertOptions(async_insert=True, async_insert_busy_timeout_max_ms=SLOW, wait_for_async_insert=False)
    options = replace(options, async_insert_busy_timeout_min_ms=SLOW)
    for block in (rows(2), rows(4).select(["k"])):
        await r1.server.insert(InsertBlock("default", "t", options, 0, block))
    assert len(list(r1.server._async_inserts)) == 2
    await r1.server.execute(FlushAsyncInserts())
    assert await r1.count() == 2


async def test_only_small_inserts_of_data_wait(cluster: Cluster) -> None:
    r1 = await started(cluster)
    slow = {"async_insert_busy_timeout_min_ms": SLOW, "async_insert_busy_timeout_max_ms": SLOW}
    options = InsertOptions(async_insert=True, wait_for_async_insert=False, **slow)
    size = conform(rows(2), TableStructure.from_definition(definition()).schema).nbytes
    for changed, number, block, expected in (
        ({}, 0, rows(2), InsertStatus.QUEUED),
        ({"row_source": RowSource.STABLE_SELECT}, 0, rows(4), InsertStatus.STORED),
        ({}, 1, rows(6), InsertStatus.STORED),
        ({}, 0, rows(), InsertStatus.STORED),
        ({"async_insert_max_data_size": size}, 0, rows(8), InsertStatus.STORED),
        ({"async_insert_max_data_size": size + 1}, 0, rows(9), InsertStatus.QUEUED),
    ):
        told = await r1.server.insert(InsertBlock("default", "t", replace(options, **changed), number, block))  # type: ignore[arg-type]
        assert told.status is expected


async def test_what_comes_before_the_server_has_started_is_refused(cluster: Cluster) -> None:
    r1 = await started(cluster)
    fresh = AsyncInserts(r1.server._environment.clock, r1.server.insert_together)
    with pytest.raises(Aborted, match="try again"):
        await fresh.insert("default", "t", InsertOptions(async_insert=True), rows(2), Deduplication(True, "default"))


async def test_waiting_inserts_count_toward_the_servers_memory_until_their_flush(cluster: Cluster) -> None:
    cluster.settings = replace(cluster.settings, max_server_insert_memory_mib=2)
    r1 = await started(cluster)
    keys = [range(start, start + 30_000, 2) for start in (0, 30_000)]
    await sent(r1, *keys[0], wait_for_async_insert=False)
    with pytest.raises(MemoryLimitExceeded, match="max_server_insert_memory_mib"):
        await sent(r1, *keys[1], wait_for_async_insert=False)
    await r1.server.execute(FlushAsyncInserts())
    assert await r1.count() == 15_000
    assert statuses(await flushed(r1, sent(r1, *keys[1]))) == [InsertStatus.STORED]
    assert [(each.rows, each.insert.block.nbytes) for each in r1.server._async_inserts.log] == [(15_000, 0)] * 2


async def test_inserts_and_flushes_have_names_of_their_own(cluster: Cluster) -> None:
    r1 = await started(cluster)
    for key in (2, 6):
        await flushed(r1, sent(r1, key), sent(r1, key + 2))
    log = r1.server._async_inserts.log
    assert log.maxlen == MOST_FLUSHED
    assert len({each.insert.query_id for each in log}) == 4
    assert len({each.flush_query_id for each in log}) == 2


async def test_a_failure_that_nobody_waits_for_is_in_the_log_and_nowhere_else(cluster: Cluster) -> None:
    r1 = await started(cluster)
    reported: list[dict[str, object]] = []
    asyncio.get_running_loop().set_exception_handler(lambda loop, context: reported.append(context))
    await sent(r1, 2, wait_for_async_insert=False)
    await r1.server.execute(DropTable("default", "t"))
    await r1.server.execute(FlushAsyncInserts())
    (told,) = (await r1.server.scan(Scan("system", "asynchronous_insert_log"))).to_pylist()
    assert told["status"] == "FlushError"
    assert told["exception"].endswith("(UNKNOWN_TABLE)")
    gc.collect()
    await asyncio.sleep(0)
    assert reported == []
    with pytest.raises(UnknownTable):
        await r1.server.execute(FlushAsyncInserts((("default", "t"),)))


def test_the_log_tells_what_was_not_stored() -> None:
    stored, unknown = PartOutcome("0", InsertStatus.STORED, 1), PartOutcome("1", InsertStatus.UNKNOWN, 1, error="cut")
    view = ViewOutcome(("d.v",), "d.t", error="its SELECT failed")
    assert _exception(BlockOutcome(0, 1, (stored,))) == ""
    assert _exception(BlockOutcome(0, 2, (stored, unknown), views=(view,))) == "cut; its SELECT failed"


async def test_a_duplicate_in_a_batch_loses_its_rows_only(cluster: Cluster) -> None:
    r1 = await started(cluster)
    await flushed(r1, sent(r1, 2))
    known, new = await flushed(r1, sent(r1, 2), sent(r1, 4))
    assert statuses([known, new]) == [InsertStatus.DUPLICATE, InsertStatus.STORED]
    first = sent(r1, 6)
    await let_run()
    first, again = await flushed(r1, first, sent(r1, 6))
    assert statuses([first, again]) == [InsertStatus.STORED, InsertStatus.DUPLICATE]
    assert await r1.count() == 3


async def test_an_asynchronous_insert_is_recognised_by_a_synchronous_one(cluster: Cluster) -> None:
    r1 = await started(cluster)
    await flushed(r1, sent(r1, 2, 3))
    assert (await r1.insert(rows(2, 3))).status is InsertStatus.DUPLICATE


async def test_without_waiting_the_answer_is_queued(cluster: Cluster) -> None:
    r1 = await started(cluster)
    outcome = await sent(r1, 2, wait_for_async_insert=False)
    assert outcome.status is InsertStatus.QUEUED
    assert await r1.count() == 0
    (waiting,) = (await r1.server.scan(Scan("system", "asynchronous_inserts"))).to_pylist()
    assert (waiting["table"], len(waiting["entries.query_id"])) == ("t", 1)
    await r1.server.execute(FlushAsyncInserts())
    assert await r1.count() == 1
    (told,) = (await r1.server.scan(Scan("system", "asynchronous_insert_log"))).to_pylist()
    assert (told["status"], told["rows"], told["query_id"]) == ("Ok", 1, waiting["entries.query_id"][0])


async def test_the_number_of_inserts_and_the_time_flush_a_batch(cluster: Cluster) -> None:
    r1 = await started(cluster)
    counted = [sent(r1, key, async_insert_max_query_number=2) for key in (2, 4)]
    assert statuses(await asyncio.gather(*counted)) == [InsertStatus.STORED] * 2
    assert (await sent(r1, 6, async_insert_busy_timeout_max_ms=1)).status is InsertStatus.STORED


async def test_a_full_batch_has_waited_for_nobody(cluster: Cluster) -> None:
    r1 = await started(cluster)
    await asyncio.gather(*(sent(r1, key, async_insert_max_query_number=2) for key in (2, 4)))
    await flushed(r1, sent(r1, 6))
    log = (await r1.server.scan(Scan("system", "asynchronous_insert_log"))).to_pylist()
    assert [row["timeout_milliseconds"] for row in log] == [0, 0, SLOW]


async def test_what_is_flushed_and_what_fails_is_known_to_the_busy_timeout(cluster: Cluster) -> None:
    r1 = await started(cluster)
    inserts = r1.server._async_inserts
    told: list[str] = []
    inserts._buffers.flushed = lambda shape, now: told.append(shape.table)  # type: ignore[method-assign]
    await flushed(r1, sent(r1, 2))
    assert told == ["t"]

    async def unknown(*_: object) -> BlockOutcome:
        part = PartOutcome("0", InsertStatus.UNKNOWN, 1)
        return BlockOutcome(0, 1, (part,), inserts=((part,),))

    inserts._insert_together = unknown  # type: ignore[assignment]
    assert statuses(await flushed(r1, sent(r1, 4))) == [InsertStatus.UNKNOWN]
    assert told == ["t"]


async def test_times_of_zero_are_refused_before_anything_waits(cluster: Cluster) -> None:
    r1 = await started(cluster)
    with pytest.raises(InvalidSettingValue):
        await sent(r1, 2, async_insert_busy_timeout_max_ms=0)
    assert list(r1.server._async_inserts) == []


async def test_a_flush_of_one_table_does_not_wait_for_another_one(cluster: Cluster) -> None:
    r1 = await started(cluster)
    await r1.server.execute(replace(definition(), table="u", zookeeper_path="/u"))
    inserts = r1.server._async_inserts
    insert_together, stuck = inserts._insert_together, asyncio.Event()

    async def stuck_on_t(database: str, table: str, *rest: object) -> BlockOutcome:
        if table == "t":
            await stuck.wait()
        return await insert_together(database, table, *rest)  # type: ignore[arg-type]

    inserts._insert_together = stuck_on_t  # type: ignore[assignment]
    queued = {"async_insert_busy_timeout_max_ms": SLOW, "async_insert_busy_timeout_min_ms": SLOW}
    options = InsertOptions(async_insert=True, wait_for_async_insert=False, **queued)
    for table in ("t", "u"):
        await r1.server.insert(InsertBlock("default", table, options, 0, rows(2)))
    everything = asyncio.create_task(r1.server.execute(FlushAsyncInserts()))
    await let_run()
    for table in ("t", "u"):
        await r1.server.insert(InsertBlock("default", table, options, 0, rows(4)))
    async with asyncio.timeout(10):
        await r1.server.execute(FlushAsyncInserts((("default", "u"),)))
    assert (await r1.server.scan(Scan("default", "u"))).num_rows == 2
    assert [(buffer.shape.table, len(buffer.inserts)) for buffer in inserts] == [("t", 1)]
    assert not everything.done()
    stuck.set()
    await everything
    assert await r1.count() == 1


async def test_a_bad_insert_is_refused_before_it_waits(cluster: Cluster) -> None:
    r1 = await started(cluster)
    good = sent(r1, 2)
    with pytest.raises(ClickHouseError):
        await r1.insert(pa.table({"nothing": [1]}), async_insert=True)
    assert statuses(await flushed(r1, good)) == [InsertStatus.STORED]


async def test_a_failed_flush_reaches_everybody_who_waits(cluster: Cluster) -> None:
    r1 = await started(cluster)
    waiting = [sent(r1, 2), sent(r1, 4)]
    await let_run()
    inserts = r1.server._async_inserts

    async def refuse(*_: object) -> BlockOutcome:
        raise UnknownTable("Table default.t does not exist")

    inserts._insert_together = refuse  # type: ignore[assignment]
    await r1.server.execute(FlushAsyncInserts())
    for each in await asyncio.gather(*waiting, return_exceptions=True):
        assert isinstance(each, UnknownTable)
    assert {row.exception for row in inserts.log} == {"Table default.t does not exist (UNKNOWN_TABLE)"}


async def test_a_client_that_stops_waiting_does_not_take_its_rows_back(cluster: Cluster) -> None:
    r1 = await started(cluster)
    gone, patient = sent(r1, 2), sent(r1, 4)
    await let_run()
    gone.cancel()
    assert statuses(await flushed(r1, patient)) == [InsertStatus.STORED]
    assert statuses(await flushed(r1, sent(r1, 2))) == [InsertStatus.DUPLICATE]
    assert await r1.count() == 2


async def test_too_long_a_wait_is_unknown_and_safe_to_send_again(cluster: Cluster) -> None:
    r1 = await started(cluster)
    assert (await sent(r1, 2, wait_for_async_insert_timeout=0)).status is InsertStatus.UNKNOWN
    again = await flushed(r1, sent(r1, 2))
    assert again[0].status in (InsertStatus.STORED, InsertStatus.DUPLICATE)
    assert await r1.count() == 1


async def test_without_deduplication_equal_inserts_are_both_stored(cluster: Cluster) -> None:
    r1 = await started(cluster)
    old = {"deduplicate_insert": DeduplicateInsert.BACKWARD_COMPATIBLE_CHOICE}
    assert statuses(await flushed(r1, sent(r1, 2, **old), sent(r1, 2, **old))) == [InsertStatus.STORED] * 2
    assert await r1.count() == 2
    known = {**old, "async_insert_deduplicate": True}
    told = await flushed(r1, sent(r1, 4, **known), sent(r1, 4, **known))
    assert set(statuses(told)) == {InsertStatus.STORED, InsertStatus.DUPLICATE}


async def test_what_waits_is_flushed_when_the_server_stops(cluster: Cluster) -> None:
    r1 = await started(cluster)
    assert (await sent(r1, 2, wait_for_async_insert=False)).status is InsertStatus.QUEUED
    await cluster.stop("r1")
    r1 = await cluster.start("r1")
    await eventually(lambda: bool(r1.server._tables))
    assert await r1.count() == 1


# --- flushes that do not come to their end -------------------------------------------------------------------------


async def told(*waiting: asyncio.Task[BlockOutcome]) -> list[BlockOutcome | BaseException]:
    async with asyncio.timeout(10):
        return await asyncio.gather(*waiting, return_exceptions=True)


@pytest.mark.parametrize("steps", [0, 1], ids=["before its first step", "in the middle"])
async def test_a_flush_that_is_cut_off_leaves_nobody_without_an_answer(cluster: Cluster, steps: int) -> None:
    r1 = await started(cluster)
    waiting = [sent(r1, 2), sent(r1, 4)]
    await let_run()
    inserts = r1.server._async_inserts
    (buffer,) = inserts._buffers.take()
    inserts._begin_to_flush(buffer)
    for _ in range(steps):
        await asyncio.sleep(0)
    (flush,) = inserts._flushing
    flush.cancel()
    for each in await told(*waiting):
        assert isinstance(each, UnknownStatusOfInsert)
    assert [bool(row.exception) for row in inserts.log] == [True, True]
    again = await flushed(r1, sent(r1, 2), sent(r1, 4))
    assert {outcome.status for outcome in again} <= {InsertStatus.STORED, InsertStatus.DUPLICATE}
    assert await r1.count() == 2


async def test_an_unexpected_failure_is_told_logged_and_reported_to_the_loop(cluster: Cluster) -> None:
    r1 = await started(cluster)
    waiting = sent(r1, 2)
    await let_run()
    inserts = r1.server._async_inserts

    async def fail(*_: object) -> BlockOutcome:
        raise OSError("the disk is gone")

    inserts._insert_together = fail  # type: ignore[assignment]
    reported: list[dict[str, object]] = []
    asyncio.get_running_loop().set_exception_handler(lambda loop, context: reported.append(context))
    await r1.server.execute(FlushAsyncInserts())
    (problem,) = await told(waiting)
    assert isinstance(problem, UnknownStatusOfInsert)
    assert "OSError: the disk is gone" in problem.message
    assert ["the disk is gone" in row.exception for row in inserts.log] == [True]
    assert [str(context["exception"]) for context in reported] == ["the disk is gone"]


async def test_a_flush_that_is_stuck_when_the_server_stops_is_cut_off(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("replica.replication.async_insert.queue._STOP_SECONDS", 0.05)
    r1 = await started(cluster)
    waiting = sent(r1, 2)
    await let_run()

    async def stuck(*_: object) -> BlockOutcome:
        await asyncio.Event().wait()
        raise AssertionError

    r1.server._async_inserts._insert_together = stuck  # type: ignore[assignment]
    await cluster.stop("r1")
    (problem,) = await told(waiting)
    assert isinstance(problem, UnknownStatusOfInsert)


async def test_an_answer_before_the_flush_says_what_decided_about_deduplication(cluster: Cluster) -> None:
    r1 = await started(cluster)
    old = {"deduplicate_insert": DeduplicateInsert.BACKWARD_COMPATIBLE_CHOICE}
    queued = await sent(r1, 2, wait_for_async_insert=False, **old)
    assert queued.deduplication.startswith("off: async_insert_deduplicate = 0")
    late = await sent(r1, 4, wait_for_async_insert_timeout=0)
    assert late.deduplication == "on: deduplicate_insert = enable"


async def test_a_duplicate_refreshes_the_cache_of_ids_too_late_for_its_own_block(cluster: Cluster) -> None:
    """In ClickHouse 26.11 this is a race, which the refresh usually loses."""
    await cluster.start("r1", "r2")
    engine = "ReplicatedMergeTree('/t', '{replica}') PARTITION BY p ORDER BY k"
    await cluster.sql(f"CREATE TABLE t (k UInt8, p UInt8) ENGINE = {engine}")
    insert = "INSERT INTO t SETTINGS async_insert = 1, insert_deduplication_token = 'a' VALUES"
    await cluster.sql(f"{insert} (1, 0)", "r2")
    await cluster.sql(f"{insert} (2, 1), (3, 0)", "r1")
    await cluster.sql("ALTER TABLE t DROP PARTITION 0 SETTINGS alter_sync = 2", "r2")
    await cluster.sql(f"{insert} (2, 1), (3, 0)", "r1")
    assert await cluster.sql("SELECT k FROM t ORDER BY k", "r1") == [(2,)]
