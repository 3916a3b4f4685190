"""The queue of asynchronous inserts that benchmarks/reference/insert_queue.py gives the reference."""

import pytest

from tests.support.clickhouse_26 import replicas, require_reference

pytestmark = pytest.mark.slow

HELD = {
    "wait_for_async_insert": 0,
    "async_insert_use_adaptive_busy_timeout": 0,
    "async_insert_busy_timeout_ms": 600_000,
}
PARTS = "SELECT name, rows FROM system.parts WHERE table = 't' ORDER BY name"


@pytest.fixture
def server(tmp_path):
    require_reference()
    with replicas(tmp_path, count=1) as (server,):
        server.query("CREATE TABLE t (k UInt8) ENGINE = ReplicatedMergeTree('/t', 'r1') ORDER BY k")
        yield server


def test_two_asynchronous_inserts_share_one_part(server):
    server.query("INSERT INTO t VALUES (1)", HELD)
    server.query("INSERT INTO t VALUES (2)", HELD)
    assert server.query(PARTS) == ""
    server.query("SYSTEM FLUSH ASYNC INSERT QUEUE")
    assert server.query(PARTS) == "all_0_0_0\t2"


def test_a_batch_is_flushed_at_its_deadline_and_others_stay_queued(server):
    server.query("INSERT INTO t VALUES (9)", HELD)
    for k in (1, 2, 1):
        server.query(f"INSERT INTO t VALUES ({k})")
    assert server.query("SELECT k FROM t ORDER BY k") == "1\n2"
    assert server.query("SELECT value FROM system.events WHERE event = 'AsyncInsertQuery'") == "4"
    assert server.query("SELECT count() FROM system.asynchronous_inserts") == "1"
