"""Earlier releases have ids for single asynchronous inserts only in a replicated table, and only on request."""

import pytest

from tests.clickhouse_sim.verify.programs import PASSED, PIPELINE, events, failures, finding

pytestmark = pytest.mark.slow

REPLICATED = events("MergeTree")
WINDOW = f"{REPLICATED.replace('Replicated', '')} SETTINGS non_replicated_deduplication_window = 100"
LOCAL = REPLICATED.replace("events", "local")
DISTRIBUTED = f"{LOCAL}; CREATE TABLE events AS local ENGINE = Distributed(default, default, local)"
ASYNC = "async_insert=1, async_insert_deduplicate=1"
ONE_FAULT = "--replicas 1 --schedule lost-response@insert:1 --clickhouse-version"
TOGETHER = """
def together(*ids, token=""):
    for n in ids:
        put("events", n, async_insert=1, wait_for_async_insert=0, async_insert_use_adaptive_busy_timeout=0,
            async_insert_busy_timeout_ms=60000, insert_deduplication_token=token.format(n))
"""


@pytest.mark.parametrize(
    ("schema", "settings"),
    [
        (WINDOW, ASYNC),
        (WINDOW, f"{ASYNC}, insert_deduplication_token='a'"),
        (DISTRIBUTED, ASYNC),
        (REPLICATED, f"{ASYNC}, insert_deduplicate=0"),
    ],
    ids=["non-replicated", "token", "distributed", "insert_deduplicate"],
)
def test_a_retry_cannot_rely_on_being_flushed_alone(verify, schema, settings):
    result = verify(f"{ONE_FAULT} 25.8", f"{PIPELINE}put('events', 1, {settings})", schema)
    assert finding(result) == ("duplicated", "deduplication-off")
    (run,) = failures(result)
    assert "or set async_insert = 0" in run["cause"]["remedy"]
    assert not run["confirm"]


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
    assert finding(verify(f"{ONE_FAULT} 24.8", program, REPLICATED)) == (verdict, "batched-retry")


def test_a_token_that_is_reused_after_a_fault_loses_rows(verify):
    program = f"""{PIPELINE}
try: once(values('events', [1]), async_insert=1, insert_deduplication_token='a'); token = 'b'
except OSError: token = 'a'
put('events', 2, async_insert=1, insert_deduplication_token=token)
"""
    assert finding(verify(f"{ONE_FAULT} 24.8", program, events("ReplacingMergeTree"))) == ("lost", "reused-token")
