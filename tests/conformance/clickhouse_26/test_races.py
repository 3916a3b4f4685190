"""Defects of ClickHouse 26.11 that the model shares, and that need a third replica, a held request or a lost part.

The simulator's invariants make an exception for each; see clickhouse_sim/simulation/properties/defects.py.
"""

import shutil
import struct
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import count
from unittest.mock import patch

import pytest

from benchmarks.processes import NotMeasured
from tests.conformance.clickhouse_26.faults import proxy
from tests.conformance.clickhouse_26.faults.clusters import SIDES, holds_within, started
from tests.support.clickhouse_26 import require_reference

pytestmark = pytest.mark.slow

CREATE = """CREATE TABLE t (id UInt32) ENGINE = ReplicatedMergeTree('/races/{0}', '{{replica}}') ORDER BY id
SETTINGS max_bytes_to_merge_at_max_space_in_pool = 1"""
INSERT = "INSERT INTO t SETTINGS async_insert = 0 VALUES ({})"
SEQUENTIAL = "INSERT INTO t SETTINGS async_insert = 0, insert_quorum = 2, insert_quorum_parallel = 0 VALUES ({})"
READ = "SELECT id FROM t ORDER BY id"
SEQUENTIAL_READ = f"{READ} SETTINGS select_sequential_consistency = 1"
READS, MULTI = (4, 22), (14,)  # opcodes
_NUMBERS = count()


@pytest.fixture(scope="module", params=SIDES)
def folder(request, tmp_path_factory):
    require_reference()
    return tmp_path_factory.mktemp(request.param, numbered=False)


@pytest.fixture(scope="module")
def cluster(folder):
    with started(folder.name, folder, replicas=3) as cluster:
        yield cluster


@pytest.fixture
def replicas(cluster):
    """For each replica, a function that runs a statement on a new table."""
    database = f"race{next(_NUMBERS)}"
    cluster.create(database, CREATE.format(database))
    yield [lambda sql, replica=replica: replica.query(sql, database=database) for replica in cluster.replicas]
    cluster.drop(database)


@contextmanager
def held(replica, sql, opcodes, path):
    """Run the block while the statement waits in its first such request for that path. The statement must succeed."""
    send, arrived, released = proxy._Link.send, threading.Event(), threading.Event()

    def hold(link, request):
        if path in request and struct.unpack_from(">i", request, 8)[0] in opcodes and not arrived.is_set():
            arrived.set()
            released.wait(30)
        send(link, request)

    with patch.object(proxy._Link, "send", hold), ThreadPoolExecutor() as threads:
        statement = threads.submit(replica, sql)
        try:
            assert arrived.wait(30)
            yield
        finally:
            released.set()
        statement.result()


def test_a_sequential_read_misses_a_part_before_the_last_one(replicas):
    r1, r2, _ = replicas
    r2("SYSTEM STOP FETCHES t")
    r1(SEQUENTIAL.format(1))
    r2(SEQUENTIAL.format(2))
    assert r2(SEQUENTIAL_READ) == "2"


def test_a_part_that_commits_late_hides_a_later_one_from_sequential_reads(replicas):
    r1, r2, _ = replicas
    with held(r1, SEQUENTIAL.format(1), MULTI, b"/log/log-"):
        r2(SEQUENTIAL.format(2))
    r2("SYSTEM SYNC REPLICA t")
    assert (r2(READ), r2(SEQUENTIAL_READ)) == ("1\n2", "1")


def test_an_id_that_is_removed_before_it_is_read_makes_a_duplicate(replicas):
    r1, r2, _ = replicas
    r2(INSERT.format(1))
    r1("SYSTEM SYNC REPLICA t")
    with held(r1, INSERT.format(1), READS, b"/deduplication_hashes/all_"):
        r2("TRUNCATE TABLE t")
    r1("SYSTEM SYNC REPLICA t")
    assert r1(READ) == ""


def test_the_id_of_a_lost_part_drops_the_repeated_insert(replicas, folder):
    r1, r2, r3 = replicas
    for replica in (r2, r3):
        replica("SYSTEM STOP FETCHES t")
    r1(INSERT.format(1))
    r1("SYSTEM SYNC REPLICA t")
    r1("DETACH TABLE t")
    for part in list((folder / "r1").rglob("all_0_0_0")):
        shutil.rmtree(part, ignore_errors=True)
    r1("ATTACH TABLE t")
    lost = "SELECT lost_part_count FROM system.replicas WHERE database = currentDatabase()"
    assert holds_within(60, lambda: r1(lost) == "1")
    r1(INSERT.format(1))
    assert r1(READ) == ""


def test_only_clickhouse_fails_the_quorum_of_a_merged_part(replicas, folder):
    """A difference that docs/reference/differences.md lists: the retry then duplicates the row."""
    r1, r2, r3 = replicas
    for replica in (r2, r3):
        replica("SYSTEM STOP FETCHES t")
    with pytest.raises(NotMeasured, match="error 319"):
        r1("INSERT INTO t SETTINGS async_insert = 0, insert_quorum = 2, insert_quorum_timeout = 200 VALUES (1)")
    r1("OPTIMIZE TABLE t FINAL")
    r1("DETACH TABLE t")
    for replica in (r2, r3):
        replica("SYSTEM START FETCHES t")
    root = r2("SELECT zookeeper_path FROM system.replicas WHERE database = currentDatabase()")
    failed = f"SELECT count() FROM system.zookeeper WHERE path = '{root}/quorum/failed_parts'"
    has_failed = holds_within(15, lambda: r2(failed) == "1")
    r2(INSERT.format(1))
    r1("ATTACH TABLE t")
    r1("SYSTEM SYNC REPLICA t")
    assert (has_failed, r1(READ)) == ((True, "1\n1") if folder.name == "ClickHouse" else (False, "1"))
