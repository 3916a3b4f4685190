"""Earlier releases have ids for single asynchronous inserts only in a replicated table, and only on request."""

import pytest

from clickhouse_sim.sql.statements.insert.insert import THROW_IF_ASYNC_VIEW_DEDUPLICATION
from tests.clickhouse_sim.verify.programs import PASSED, PIPELINE, events, failures, finding

pytestmark = pytest.mark.slow

REPLICATED = events("MergeTree")
REPLACING = events("ReplacingMergeTree")
WINDOW = f"{REPLICATED.replace('Replicated', '')} SETTINGS non_replicated_deduplication_window = 100"
LOCAL = REPLICATED.replace("events", "local")
DISTRIBUTED = f"{LOCAL}; CREATE TABLE events AS local ENGINE = Distributed(default, default, local, id)"
ASYNC = "async_insert=1, async_insert_deduplicate=1"
TOKEN = "async_insert=1, insert_deduplication_token='a'"
ONE_FAULT = "--replicas 1 --schedule lost-response@insert:1 --clickhouse-version"
TOGETHER = """
def together(*ids, token=""):
    for n in ids:
        put("events", n, async_insert=1, wait_for_async_insert=0, async_insert_use_adaptive_busy_timeout=0,
            async_insert_busy_timeout_ms=60000, insert_deduplication_token=token.format(n))
"""


@pytest.mark.parametrize(
    ("schema", "settings", "shards"),
    [
        pytest.param(REPLICATED, "async_insert=1", 1, id="default"),
        pytest.param(WINDOW, ASYNC, 1, id="non-replicated"),
        pytest.param(events("SummingMergeTree", "name String, n UInt8 DEFAULT 1"), "async_insert=1", 1, id="sums"),
        pytest.param(REPLACING, TOKEN, 1, id="token"),
        pytest.param(DISTRIBUTED, ASYNC, 1, id="distributed"),
        pytest.param(DISTRIBUTED, TOKEN, 2, id="shards"),
    ],
)
def test_a_retry_cannot_rely_on_being_flushed_alone(verify, schema, settings, shards):
    result = verify(f"{ONE_FAULT} 25.8 --shards {shards}", f"{PIPELINE}put('events', 1, {settings})", schema)
    assert finding(result) == ("inconclusive", "shared-flush")
    is_direct = shards == 1 and schema not in (WINDOW, DISTRIBUTED)
    setting = "async_insert_deduplicate = 1" if is_direct else "async_insert = 0"
    assert failures(result)[0]["cause"]["remedy"] == f"Insert with {setting}."


def test_own_ids_also_need_insert_deduplicate(verify):
    result = verify(f"{ONE_FAULT} 25.8", f"{PIPELINE}put('events', 1, {ASYNC}, insert_deduplicate=0)", REPLICATED)
    assert finding(result) == ("duplicated", "deduplication-off")
    assert "insert_deduplicate = 1" in failures(result)[0]["cause"]["remedy"]


def test_a_table_that_replaces_copies_needs_no_id(verify):
    assert finding(verify(f"{ONE_FAULT} 25.8", f"{PIPELINE}put('events', 1, async_insert=1)", REPLACING)) == PASSED


@pytest.mark.parametrize(
    ("release", "schema", "settings"),
    [("25.8", REPLICATED, ASYNC), ("25.8", WINDOW, "async_insert=0"), ("current", WINDOW, ASYNC)],
    ids=["replicated", "synchronous", "current"],
)
def test_an_insert_with_its_own_id_is_safe(verify, release, schema, settings):
    assert finding(verify(f"{ONE_FAULT} {release}", f"{PIPELINE}put('events', 1, {settings})", schema)) == PASSED


def test_equal_flushes_are_dropped_without_async_insert_deduplicate(verify):
    program = f"{PIPELINE}for _ in 1, 2: put('events', 1, async_insert=1)"
    assert finding(verify(f"{ONE_FAULT} 24.8", program, REPLICATED)) == ("lost", "equal-batches")


@pytest.mark.parametrize(("token", "verdict"), [("", "duplicated"), ("t{}", "lost")])
def test_a_flush_is_one_block_with_the_first_token(verify, token, verdict):
    program = f"""{PIPELINE}{TOGETHER}
try: once(values('events', [1]), insert_deduplication_token={token.format(1)!r})
except OSError: together(1, 2, token={token!r})
else: together(2, token={token!r})
"""
    result = verify(f"{ONE_FAULT} 24.8", program, REPLICATED)
    assert finding(result) == (verdict, "batched-retry")
    assert not failures(result)[0]["confirm"]


def test_a_token_that_is_reused_after_a_fault_loses_rows(verify):
    program = f"""{PIPELINE}
try: once(values('events', [1]), async_insert=1, insert_deduplication_token='a'); token = 'b'
except OSError: token = 'a'
put('events', 2, async_insert=1, insert_deduplication_token=token)
"""
    assert finding(verify(f"{ONE_FAULT} 24.8", program, REPLACING)) == ("lost", "reused-token")


def test_a_shard_has_other_ids_for_the_inserts_of_other_servers(verify):
    options, program = f"{ONE_FAULT} 25.8 --shards 2", f"{PIPELINE}put('events', 1, 2, {ASYNC})"
    result = verify(options, program, DISTRIBUTED)
    assert finding(result) == ("duplicated", "id-not-found")
    assert "Set async_insert = 0" in failures(result)[0]["cause"]["remedy"]
    assert finding(verify(options, f"{PIPELINE}put('events', 1, 2, async_insert=0)", DISTRIBUTED)) == PASSED


def test_a_repeated_token_is_a_gap_even_if_its_flush_was_stored(verify):
    program = f"""{PIPELINE}{TOGETHER}
try: once(values('events', [1]), insert_deduplication_token='t1')
except OSError: together(2, 1, token='t{{}}')
else: together(2, token='t{{}}')
"""
    assert finding(verify(f"{ONE_FAULT} 24.8", program, REPLACING)) == ("inconclusive", "shared-flush")


def test_a_view_cannot_rely_on_the_ids_of_single_inserts(verify):
    schema = f"{REPLICATED}; {LOCAL}; CREATE MATERIALIZED VIEW copy TO local AS SELECT * FROM events"
    settings = f"{ASYNC}, deduplicate_blocks_in_dependent_materialized_views=1, {THROW_IF_ASYNC_VIEW_DEDUPLICATION}=0"
    program = f"{PIPELINE}put('events', 1, {settings})"
    assert finding(verify(f"{ONE_FAULT} 24.8", program, schema)) == ("inconclusive", "shared-flush")
    assert finding(verify(f"{ONE_FAULT} 24.8", program, REPLICATED)) == PASSED


def test_each_insert_of_a_dropped_flush_counts_its_own_rows(verify):
    program = f"{PIPELINE}{TOGETHER}put('events', 1, {TOKEN}); together(2, 3, token='a')"
    (run,) = failures(verify(f"{ONE_FAULT} 24.8", program, REPLICATED))
    assert [(table["expected"], table["found"], table["lost"]) for table in run["differences"]] == [(3, 1, 2)]


def test_an_own_id_covers_only_the_rows_in_its_partition(verify):
    program = f"{PIPELINE}put('events', 1, 2, {ASYNC}); put('events', 2, 3, {ASYNC})"
    result = verify(f"{ONE_FAULT} 25.8", program, f"{REPLICATED} PARTITION BY id")
    assert finding(result) == ("lost", "equal-batches")
    assert failures(result)[0]["differences"][0]["missing_sample"] == ["2\tn2"]


@pytest.mark.parametrize(("token", "expected"), [("", ("duplicated", "id-not-found")), ("a", PASSED)])
def test_an_own_id_covers_defaults(verify, token, expected):
    schema = events("MergeTree", "name String, at DateTime64(6) DEFAULT now64(6)")
    program = f"{PIPELINE}put('events', 1, {ASYNC}, insert_deduplication_token={token!r})"
    assert finding(verify(f"{ONE_FAULT} 25.8", program, schema)) == expected


def test_a_lost_request_does_not_hide_a_reused_token(verify):
    program = f"""{PIPELINE}
put('events', 1, {TOKEN})
try: once(values('events', [2]), {TOKEN}, insert_deduplicate=0)
except OSError: put('events', 2, {TOKEN})
"""
    options = "--replicas 1 --schedule lost-request@insert:2 --clickhouse-version 24.8"
    assert finding(verify(options, program, REPLICATED)) == ("lost", "reused-token")
