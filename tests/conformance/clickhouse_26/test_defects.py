"""Defects of ClickHouse 26.11 that the model shares. They need concurrency or a wait, so they are not scripts.

The simulator's invariants make an exception for each; see clickhouse_sim/simulation/properties/defects.py.
"""

from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from tests.conformance.clickhouse_26.systems import started
from tests.support.clickhouse_26 import require_reference
from tests.support.http_cluster import wait_until

pytestmark = pytest.mark.slow

CREATE = "CREATE TABLE t (id UInt32) ENGINE = ReplicatedMergeTree('/t/DB/t', '{replica}') ORDER BY id"
FAILED = "SELECT count() FROM system.zookeeper WHERE path = '/t/DB/t/quorum/failed_parts'"
DUPLICATES = "SELECT sum(value) FROM system.events WHERE event = 'DuplicatedInsertedBlocks'"
QUORUM = "insert_quorum = 2, insert_quorum_timeout"


@pytest.fixture(scope="module")
def systems(tmp_path_factory):
    require_reference()
    with started(tmp_path_factory.mktemp("systems")) as systems:
        yield systems


@pytest.fixture(params=["ClickHouse", "model"])
def replicas(request, systems):
    """Two functions that run a statement on r1 and on r2, and return its answer or `error CODE`."""
    with systems.clients(request.param, ("r1", "r2")) as clients:
        yield [lambda sql, client=client: client.ask(sql).value.strip() for client in clients.values()]


def leave_a_pending_quorum(r1, r2, *, async_insert):
    assert (r1(CREATE), r2(CREATE), r2("SYSTEM STOP FETCHES t")) == ("", "", "")
    assert r1(f"INSERT INTO t SETTINGS async_insert = {async_insert}, {QUORUM} = 200 VALUES (1)") == "error 319"


@contextmanager
def waiting_retry(r2, timeout_ms):
    """Yield the future answer of a retry that r2 has recognized as a duplicate."""
    before = r2(DUPLICATES)
    with ThreadPoolExecutor() as threads:
        retry = threads.submit(r2, f"INSERT INTO t SETTINGS async_insert = 0, {QUORUM} = {timeout_ms} VALUES (1)")
        wait_until(lambda: r2(DUPLICATES) != before)
        yield retry


def fail_the_quorum(r1, r2):
    assert (r1("DETACH TABLE t"), r2("SYSTEM START FETCHES t")) == ("", "")
    wait_until(lambda: r2(FAILED) == "1")


def test_a_duplicate_succeeds_if_the_quorum_that_it_waits_for_fails(replicas):
    r1, r2 = replicas
    leave_a_pending_quorum(r1, r2, async_insert=0)
    with waiting_retry(r2, 60000) as retry:
        fail_the_quorum(r1, r2)
        assert retry.result() == ""
    assert (r1("ATTACH TABLE t"), r1("SYSTEM SYNC REPLICA t")) == ("", "")
    assert (r1("SELECT count() FROM t"), r2("SELECT count() FROM t")) == ("0", "0")


def test_a_duplicate_does_not_succeed_if_the_part_that_it_waits_for_is_dropped(replicas):
    r1, r2 = replicas
    leave_a_pending_quorum(r1, r2, async_insert=0)
    with waiting_retry(r2, 4000) as retry:
        assert r1("ALTER TABLE t DROP PARTITION tuple() SETTINGS alter_sync = 2") == ""
        assert retry.result() == "error 319"


def test_the_cache_of_ids_drops_the_retry_of_a_failed_quorum(replicas):
    r1, r2 = replicas
    leave_a_pending_quorum(r1, r2, async_insert=0)
    assert r2("INSERT INTO t SETTINGS async_insert = 1 VALUES (1)") == ""  # a duplicate fills the cache
    fail_the_quorum(r1, r2)
    assert r2("INSERT INTO t SETTINGS async_insert = 1 VALUES (1)") == ""
    assert r2("SELECT count() FROM t") == "0"


@pytest.mark.parametrize(("async_insert", "rows"), [(0, "1"), (1, "0")])
def test_only_a_synchronous_insert_can_be_retried_after_its_quorum_failed(replicas, async_insert, rows):
    r1, r2 = replicas
    leave_a_pending_quorum(r1, r2, async_insert=async_insert)
    fail_the_quorum(r1, r2)
    assert r2(f"INSERT INTO t SETTINGS async_insert = {async_insert} VALUES (1)") == ""
    assert r2("SELECT count() FROM t") == rows
