"""Inserts through a Distributed table: routing, foreground inserts, the send queue, and views."""

from __future__ import annotations

import asyncio

import numpy as np
import pyarrow as pa
import pytest

from replica.api.commands import FlushDistributed, InsertOptions, InsertStatus, from_json, to_json
from replica.api.errors import ClickHouseError, error_class
from replica.api.rows import InsertBlock, Scan
from replica.cluster.distributed.sharding import shard_numbers
from replica.protocol.topology import Shard, Topology
from tests.support.cluster import eventually, let_run, play

FOREGROUND = {"distributed_foreground_insert": 1}
REPLICATED = "ReplicatedMergeTree ORDER BY k"
DURABLE = "fsync_after_insert = 1, fsync_directories = 1"


async def start(cluster, key="k", settings="", shards=None, engine=REPLICATED, columns="k Int64"):
    """By default, r1 has the even keys and r2 the odd ones."""
    await cluster.start_shards(Topology(shards) if shards else Topology.uniform(2, 1))
    arguments = ", ".join(filter(None, ("default, default, t", key)))
    await cluster.sql(
        f"CREATE TABLE t ({columns}) ENGINE = {engine};"
        f"CREATE TABLE d ({columns}) ENGINE = Distributed({arguments}) {settings and 'SETTINGS'} {settings}"
    )


async def insert(cluster, *keys, table="d", on="r1", options=None, **settings):
    named = tuple((name, str(value)) for name, value in settings.items())
    options = InsertOptions(**options or {}, view_settings=named)
    return await cluster.server(on).insert(
        InsertBlock("default", table, options, 0, pa.table({"k": pa.array(keys, pa.int64())}))
    )


async def keys(cluster, table="t"):
    scans = [await cluster.server(name).scan(Scan("default", table)) for name in cluster.replicas]
    return [sorted(each["k"].to_pylist()) for each in scans]


async def queues(cluster, *columns):
    rows = (await cluster.server("r1").scan(Scan("system", "distribution_queue"))).to_pylist()
    return [tuple(row[each] for each in columns) for row in rows]


async def flush(cluster, table="d", on="r1"):
    await cluster.server(on).execute(FlushDistributed("default", table))


async def error_of(work):
    with pytest.raises(ClickHouseError) as caught:
        await work
    return caught.value.name


@pytest.mark.parametrize(("kind", "expected"), [(np.int8, 4), (np.int32, 4), (np.int64, 2), (np.uint8, 4)])
def test_a_negative_key_is_unsigned_in_32_or_64_bits(kind, expected):
    layout = [Shard((f"r{n}",)) for n in range(7)]
    assert shard_numbers(np.array([-1]).astype(kind), layout).tolist() == [expected]


async def test_the_local_shard_stores_and_the_others_are_queued(cluster):
    await start(cluster, shards=(Shard(("r1",), 1), Shard(("r2",), 0), Shard(("r3",), 2)))
    await cluster.sql("SYSTEM STOP DISTRIBUTED SENDS d", "r1")
    outcome = await insert(cluster, 0, 1, 2, 3, 4)
    assert [(each.shard, each.server, each.status, each.row_numbers()) for each in outcome.shards] == [
        (1, "r1", InsertStatus.STORED, [0, 3]),
        (3, "", InsertStatus.QUEUED, [1, 2, 4]),
    ]
    assert (outcome.status, from_json(to_json(outcome))) == (InsertStatus.QUEUED, outcome)
    await let_run()
    assert await keys(cluster) == [[0, 3], [], []]
    assert await queues(cluster, "is_blocked", "data_files") == [(1, 1)]
    assert await cluster.sql("SELECT value FROM system.metrics WHERE metric = 'DistributedFilesToInsert'") == [(1,)]
    await cluster.sql("SYSTEM START DISTRIBUTED SENDS", "r1")
    await let_run()
    assert await keys(cluster) == [[0, 3], [], [1, 2, 4]]


def test_a_random_key_follows_the_seed_and_defeats_deduplication():
    async def run(cluster):
        await start(cluster, "rand()")
        for _ in range(2):
            outcome = await insert(cluster, *range(40), **FOREGROUND)
        assert all(each.is_random for each in outcome.shards)
        assert outcome.deduplication.startswith("off")
        return await keys(cluster)

    stored = play(run)
    assert stored == play(run)
    assert sum(map(len, stored)) == 80


async def test_a_key_is_random_if_it_reads_a_random_default(cluster):
    await start(cluster, "r", columns="k Int64, r UInt32 DEFAULT rand()")
    assert (await insert(cluster, 1)).shards[0].is_random
    listed = await cluster.server("r1").insert(
        InsertBlock("default", "d", InsertOptions(), 0, pa.table({"k": [1], "r": [1]}))
    )
    assert not listed.shards[0].is_random


@pytest.mark.parametrize(
    ("kind", "allowed", "value"), [("DEFAULT", 0, 3), ("MATERIALIZED", 0, 20), ("MATERIALIZED", 1, 3)]
)
async def test_the_key_reads_the_distributed_tables_defaults(cluster, kind, allowed, value):
    await start(cluster, "v", columns=f"k Int64, v Int64 {kind} k + 1")
    await cluster.sql(f"ALTER TABLE t MODIFY COLUMN v Int64 {kind} k * 10", "r2")
    await insert(cluster, 2, insert_allow_materialized_columns=allowed)
    await flush(cluster)
    assert (await cluster.server("r2").scan(Scan("default", "t"))).to_pylist() == [{"k": 2, "v": value}]


async def test_without_a_key_a_setting_must_choose_the_shard(cluster):
    await start(cluster, "")
    assert await error_of(insert(cluster, 1)) == "STORAGE_REQUIRES_PARAMETER"
    assert await error_of(insert(cluster, 1, insert_shard_id=3)) == "INVALID_SHARD_ID"
    await cluster.sql("INSERT INTO d SETTINGS insert_shard_id = 2 VALUES (1), (2)")
    assert await keys(cluster) == [[], [1, 2]]
    outcomes = [await insert(cluster, 3, 4, insert_distributed_one_random_shard=1) for _ in range(12)]
    assert {(each.shard, each.rows, each.is_random) for o in outcomes for each in o.shards} == {
        (1, 2, True),
        (2, 2, True),
    }


@pytest.mark.parametrize("settings", [{}, FOREGROUND, {"prefer_localhost_replica": 0}])
async def test_without_internal_replication_each_replica_gets_the_rows(cluster, settings):
    await start(cluster, shards=(Shard(("r1", "r2"), 1, False), Shard(("r3", "r4"), 1, False)), engine="Memory")
    await insert(cluster, 1, 2, **settings)
    await let_run()
    assert await keys(cluster) == [[2], [2], [1], [1]]


async def test_replica_choice_and_failover(cluster):
    await start(cluster, shards=(Shard(("r2", "r1", "r3")),), engine="Memory")

    async def chosen(policy, **settings):
        settings |= {"prefer_localhost_replica": 0, "load_balancing": policy}
        return (await insert(cluster, 1, **FOREGROUND, **settings)).shards[0].server

    assert [await chosen(each) for each in ("in_order", "nearest_hostname")] == ["r2", "r1"]
    assert await chosen("first_or_random", load_balancing_first_offset=2) == "r3"
    assert [await chosen("round_robin") for _ in range(3)] == ["r2", "r1", "r3"]
    await cluster.kill("r2")
    assert await chosen("in_order") == "r1"
    await cluster.start("r2")
    assert await chosen("in_order") == "r1"
    assert await chosen("in_order", distributed_replica_max_ignored_errors=1) == "r2"
    await let_run(61)
    assert await chosen("in_order") == "r2"


async def test_an_initiator_needs_no_local_table(cluster):
    await start(cluster, shards=(Shard(("r1", "r2")),), engine="Memory")
    await cluster.sql("DROP TABLE t", "r1")
    assert await error_of(insert(cluster, 1, **FOREGROUND)) == "UNKNOWN_TABLE"
    assert (await insert(cluster, 1, prefer_localhost_replica=0, **FOREGROUND)).shards[0].server == "r2"


async def test_an_unreachable_shard_fails_a_foreground_insert_before_any_row_is_stored(cluster):
    await start(cluster)
    await cluster.kill("r2")
    assert (
        await error_of(insert(cluster, 1, 2, skip_unavailable_shards=1, **FOREGROUND))
        == "ALL_CONNECTION_TRIES_FAILED"
    )
    assert await keys(cluster) == [[]]


async def test_a_foreground_insert_can_fail_on_one_shard_only(cluster):
    await start(cluster)
    await cluster.sql("ALTER TABLE t ADD CONSTRAINT c CHECK k != 3", "r2")
    outcome = await insert(cluster, 2, 3, **FOREGROUND)
    assert outcome.failure().name == "VIOLATED_CONSTRAINT"
    assert outcome.failure().message.endswith("shard 1 (r1) stored; shard 2 (r2) not stored")
    assert await keys(cluster) == [[2], []]


async def test_a_lost_response_leaves_the_status_unknown(cluster):
    await start(cluster)
    cluster.loses = lambda label: label.startswith("shard insert answer")
    outcome = await insert(cluster, 1, receive_timeout=5, **FOREGROUND)
    assert (outcome.status, outcome.failure().name) == (InsertStatus.UNKNOWN, "SOCKET_TIMEOUT")
    assert await keys(cluster) == [[], [1]]


async def test_the_timeout_of_a_foreground_insert_spans_its_blocks(cluster):
    await start(cluster)
    settings = (("distributed_background_insert_timeout", "1"), ("distributed_foreground_insert", "1"))
    options, server = InsertOptions(view_settings=settings, statement_id="s"), cluster.server("r1")
    assert (
        await server.insert(InsertBlock("default", "d", options, 0, pa.table({"k": [1]})))
    ).status is InsertStatus.QUEUED
    await let_run(3)
    assert (
        await error_of(server.insert(InsertBlock("default", "d", options, 1, pa.table({"k": [2]}))))
        == "TIMEOUT_EXCEEDED"
    )
    assert await keys(cluster) == [[], []]


async def test_a_queue_backs_off_and_survives_a_restart(cluster):
    await start(cluster, settings=DURABLE)
    await cluster.kill("r2")
    await insert(cluster, 1)
    await let_run(20)
    ((errors, exception),) = await queues(cluster, "error_count", "last_exception")
    assert errors == 7  # after 0.1, 0.3, 0.7 … 12.7 s
    assert "ALL_CONNECTION_TRIES_FAILED" in str(exception)
    cluster.world.crash("r1", lose_unsynced=True)
    await cluster.start("r1", "r2")
    await let_run(90)
    assert await keys(cluster) == [[], [1]]


@pytest.mark.parametrize("batch", [0, 1])
@pytest.mark.parametrize(
    "damage", [lambda data: data[:-10], lambda data: data[:30], lambda data: data[:-9] + bytes(9)]
)
async def test_a_damaged_file_moves_to_broken(cluster, batch, damage):
    await start(cluster, settings=f"background_insert_batch = {batch}")
    path, image = (await insert(cluster, 1)).shards[0].queue_file, cluster.world.images["r1"]
    image.write(path, damage(image.read(path)))
    await insert(cluster, 3)
    await let_run()
    assert await keys(cluster) == [[], [3]]
    assert await queues(cluster, "data_files", "broken_data_files") == [(0, 1)]
    assert image.exists(path.replace("1.bin", "broken/1.bin"))


async def test_which_errors_of_the_shard_mark_a_file_as_broken(cluster, monkeypatch):
    broken = {
        "CHECKSUM_DOESNT_MATCH": 40,
        "EMPTY_DATA_PASSED": 92,
        "TOO_LARGE_SIZE_COMPRESSED": 39,
        "CANNOT_READ_ALL_DATA": 33,
        "UNKNOWN_CODEC": 432,
        "CANNOT_DECOMPRESS": 271,
        "DISTRIBUTED_BROKEN_BATCH_INFO": 588,
        "DISTRIBUTED_BROKEN_BATCH_FILES": 589,
    }

    async def refuse(*_):
        raise error_class(code, name)("refused")

    await start(cluster)
    await cluster.sql("SYSTEM STOP DISTRIBUTED SENDS d")
    monkeypatch.setattr(cluster.server("r2"), "insert", refuse)
    for count, (name, code) in enumerate([*broken.items(), ("ATTEMPT_TO_READ_AFTER_EOF", 32)], 1):  # noqa: B007
        await insert(cluster, 1)
        assert await error_of(flush(cluster)) == name
        assert await queues(cluster, "data_files", "broken_data_files") == [(0, count) if name in broken else (1, 8)]


async def test_a_file_of_a_newer_release_stays_queued(cluster):
    await start(cluster)
    path, image = (await insert(cluster, 1)).shards[0].queue_file, cluster.world.images["r1"]
    image.write(path, image.read(path).replace(b'"format_version": 1', b'"format_version": 2'))
    assert await error_of(flush(cluster)) == "UNKNOWN_FORMAT_VERSION"
    assert await queues(cluster, "data_files", "broken_data_files") == [(1, 0)]


async def test_a_batch_is_sent_unchanged_after_a_crash(cluster):
    await start(cluster, settings="background_insert_batch = 1")
    cluster.loses = lambda label: label.startswith("shard insert answer")
    await asyncio.gather(insert(cluster, 1), insert(cluster, 3))
    await let_run()
    await insert(cluster, 5)
    await cluster.kill("r1")
    cluster.loses = None
    await cluster.start("r1")
    await flush(cluster)
    assert await keys(cluster) == [[], [1, 3, 5]]


@pytest.mark.parametrize(("split", "stored"), [(0, []), (1, [1, 3])])
async def test_a_batch_that_is_too_large_can_be_split(cluster, split, stored):
    settings = f"monitor_batch_inserts = 1, monitor_split_batch_on_failure = {split}"
    await start(cluster, settings=settings, engine=f"{REPLICATED} PARTITION BY k")
    await cluster.sql("SYSTEM STOP DISTRIBUTED SENDS", "r1")  # so that both files are in one batch
    await asyncio.gather(*(insert(cluster, key, options={"max_partitions_per_insert_block": 1}) for key in (1, 3)))
    await cluster.sql("SYSTEM START DISTRIBUTED SENDS", "r1")
    await let_run()
    assert await keys(cluster) == [[], stored]


async def test_queued_rows_are_converted_to_the_shards_types(cluster):
    await start(cluster, engine="Memory")
    await cluster.sql("SYSTEM STOP DISTRIBUTED SENDS", "r1")
    await insert(cluster, 1)
    await cluster.sql("ALTER TABLE t MODIFY COLUMN k String", "r2")
    await flush(cluster)
    assert await cluster.sql("SELECT k FROM t", "r2") == [("1",)]


async def test_flush_can_change_the_settings_of_queued_inserts(cluster):
    await start(cluster, engine=f"{REPLICATED} PARTITION BY k")
    await insert(cluster, 1, 3, options={"max_partitions_per_insert_block": 1})
    assert await error_of(flush(cluster)) == "TOO_MANY_PARTS"
    await cluster.sql("SYSTEM FLUSH DISTRIBUTED d SETTINGS max_partitions_per_insert_block = 2", "r1")
    assert await keys(cluster) == [[], [1, 3]]
    assert await error_of(flush(cluster, "t")) == "BAD_ARGUMENTS"


@pytest.mark.parametrize(("setting", "seconds"), [("bytes_to_throw_insert", 0), ("bytes_to_delay_insert", 60)])
async def test_pending_bytes_limit_inserts(cluster, setting, seconds):
    await start(cluster, settings=f"{setting} = 1")
    await cluster.sql("SYSTEM STOP DISTRIBUTED SENDS", "r1")
    await insert(cluster, 1)
    began = cluster.world.now()
    assert await error_of(insert(cluster, 2)) == "DISTRIBUTED_TOO_MANY_PENDING_BYTES"
    assert int(cluster.world.now() - began) == seconds
    await flush(cluster)
    assert (await insert(cluster, 2)).status is InsertStatus.STORED


@pytest.mark.parametrize(
    ("statement", "flushes", "at_once", "in_the_end"),
    [
        ("DROP TABLE d", 1, [1], [1]),
        ("DROP TABLE d; CREATE TABLE d AS t ENGINE = Distributed(default, default, t, k)", 0, [], []),
        ("CREATE OR REPLACE TABLE d (k Int64) ENGINE = Null", 1, [1], [1]),
        ("TRUNCATE TABLE d", 1, [], []),
        ("DETACH TABLE d", 1, [1], [1]),
        ("DETACH TABLE d", 0, [], [1]),
        ("RENAME TABLE d TO e", 1, [], [1]),
        ("ALTER TABLE d ADD COLUMN v String", 1, [], [1]),
    ],
)
async def test_statements_on_a_table_with_queued_rows(cluster, statement, flushes, at_once, in_the_end):
    await start(cluster, settings=f"flush_on_detach = {flushes}")
    await cluster.sql("SYSTEM STOP DISTRIBUTED SENDS", "r1")
    path = (await insert(cluster, 1)).shards[0].queue_file
    await cluster.sql(statement, "r1")
    await let_run()
    assert (await keys(cluster))[1] == at_once
    await cluster.kill("r1")
    await cluster.start("r1")
    await let_run()
    assert (await keys(cluster))[1] == in_the_end
    assert not cluster.world.images["r1"].exists(path)


async def test_a_shutdown_flushes(cluster):
    await start(cluster)
    await cluster.sql("SYSTEM STOP DISTRIBUTED SENDS", "r1")
    await insert(cluster, 1)
    await cluster.stop("r1")
    assert await keys(cluster) == [[1]]


async def test_a_queue_for_a_shard_that_is_gone_keeps_its_files(cluster):
    await start(cluster)
    await insert(cluster, 1)
    cluster.topology = Topology.one_shard(["r1"])
    assert await error_of(flush(cluster)) == "INCORRECT_FILE_NAME"
    assert await queues(cluster, "data_files") == [(1,)]


@pytest.mark.parametrize(
    ("tail", "error"),
    [
        (") SETTINGS fsync = 1", "UNKNOWN_SETTING"),
        (") SETTINGS max_delay_to_insert = 0", "ARGUMENT_OUT_OF_BOUND"),
        (") SETTINGS bytes_to_throw_insert = 1, bytes_to_delay_insert = '1K'", "ARGUMENT_OUT_OF_BOUND"),
        (") SETTINGS bytes_to_throw_insert = 'x'", "BAD_ARGUMENTS"),
        (", 'ssd')", "UNKNOWN_POLICY"),
    ],
)
async def test_invalid_definitions(cluster, tail, error):
    await cluster.start("r1")
    assert (
        await error_of(cluster.sql(f"CREATE TABLE d (k Int8) ENGINE = Distributed(c, default, t, k{tail}")) == error
    )


async def test_views_into_on_and_behind_a_distributed_table(cluster):
    await start(cluster)
    await cluster.sql(
        "CREATE TABLE source (k Int64) ENGINE = Null;"
        "CREATE MATERIALIZED VIEW into_d TO d AS SELECT k + 10 AS k FROM source;"
        "CREATE MATERIALIZED VIEW on_d ENGINE = Memory AS SELECT k FROM d;"
        "CREATE MATERIALIZED VIEW on_t ENGINE = Memory AS SELECT k FROM t"
    )
    outcome = await insert(cluster, 1, 2, table="source")
    assert [each.summary for each in outcome.shards] == ["shard 1 (r1) stored", "shard 2 queued"]
    await insert(cluster, 3, 4, on="r2")
    await let_run()
    assert await keys(cluster) == await keys(cluster, "on_t") == [[4, 12], [3, 11]]
    assert await keys(cluster, "on_d") == [[11, 12], [3, 4]]


async def test_distributed_over_distributed(cluster):
    await start(cluster)
    await cluster.sql("CREATE TABLE outer AS t ENGINE = Distributed(default, default, d, k + 1)")
    await insert(cluster, 1, 2, table="outer")
    await let_run()
    assert await keys(cluster) == [[2], [1]]
    await cluster.sql("CREATE OR REPLACE TABLE d AS t ENGINE = Distributed(default, default, outer, k)")
    assert (await insert(cluster, 1, **FOREGROUND)).failure().name == "TOO_LARGE_DISTRIBUTED_DEPTH"


async def test_an_asynchronous_batch_is_passed_on_as_one_insert(cluster):
    await start(cluster)
    outcomes = await asyncio.gather(
        *(insert(cluster, *each, options={"async_insert": True}) for each in ((1, 2), (3,)))
    )
    assert [(each.rows, each.status) for each in outcomes] == [(2, InsertStatus.QUEUED), (1, InsertStatus.QUEUED)]

    async def arrived():
        return await keys(cluster) == [[2], [1, 3]]

    await eventually(arrived)
    assert len(cluster.parts("r2")) == 1


@pytest.mark.parametrize(("mode", "expected"), [(2, [[3], [2]]), (1, [[2], [3]]), (0, [[2], [3]])])
async def test_a_parallel_insert_select_ignores_the_sharding_key(cluster, mode, expected):
    await start(cluster)
    await insert(cluster, 1, 2, **FOREGROUND)
    await cluster.sql(
        "CREATE TABLE u (k Int64) ENGINE = Memory; CREATE TABLE e AS u ENGINE = Distributed(default, default, u, k);"
        f"INSERT INTO e SELECT d.k + 1 FROM d SETTINGS parallel_distributed_insert_select = {mode}"
    )
    await let_run()
    assert await keys(cluster, "u") == expected


@pytest.mark.parametrize(("settings", "expected"), [((), [1]), (tuple(FOREGROUND.items()), [1, 2])])
async def test_a_token_loses_the_later_blocks_also_with_one_shard(cluster, settings, expected):
    await start(cluster, shards=(Shard(("r1",)),))
    options = InsertOptions("token", view_settings=tuple((name, str(value)) for name, value in settings))
    for number in (0, 1):
        await cluster.server("r1").insert(InsertBlock("default", "d", options, number, pa.table({"k": [number + 1]})))
    assert await keys(cluster) == [expected]


@pytest.mark.parametrize(
    ("template", "stored"),
    [
        ("SET insert_deduplication_token = '{0}'; INSERT INTO d VALUES ({0})", [1, 2, 2]),
        ("INSERT INTO d SETTINGS insert_deduplication_token = '{0}' VALUES ({0})", [1, 2]),
    ],
)
async def test_a_batch_through_a_local_shard_keeps_only_its_first_token(cluster, template, stored):
    """Tokens in the text make separate batches."""
    await cluster.start("r1")
    await cluster.sql("CREATE TABLE r (x UInt32) ENGINE = ReplicatedMergeTree('/t/r', '{replica}') ORDER BY x")
    await cluster.sql("CREATE TABLE d AS r ENGINE = Distributed(default, default, r)")
    queued = "SET async_insert = 1, wait_for_async_insert = 0, async_insert_use_adaptive_busy_timeout = 0"
    flush = "SYSTEM FLUSH ASYNC INSERT QUEUE"
    await cluster.sql(f"{queued}, async_insert_busy_timeout_ms = 60000; {template.format(1)}; {template.format(2)}")
    await cluster.sql(f"{flush}; {queued}; {template.format(2)}; {flush}")
    assert await cluster.sql("SELECT x FROM r ORDER BY x") == [(x,) for x in stored]
