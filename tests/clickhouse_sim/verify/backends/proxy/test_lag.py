"""The duration of a statement must not turn a stale read into a pass."""

import math
import threading
from contextlib import contextmanager

import pytest

from clickhouse_sim.faults.catalog import Kind
from clickhouse_sim.verify.backends.proxy import execution
from clickhouse_sim.verify.backends.proxy.lag import Lag
from tests.clickhouse_sim.verify.backends.proxy.support import CLIENTS
from tests.clickhouse_sim.verify.programs import PASSED, STAGING, finding

pytestmark = pytest.mark.slow

HELPERS = f"""{CLIENTS["http"]}
def use(number): os.environ["CLICKHOUSE_URL"] = os.environ["CLICKHOUSE_URLS"].split(",")[number]
def use_leader(wanted):
    for number in (0, 1) * 100:  # the election is asynchronous
        use(number)
        if run("SELECT is_leader FROM system.replicas WHERE table = 'stage'") == ["1"]:
            return use(number if wanted else 1 - number)
    raise SystemExit("no leader")
def copy(): run("INSERT INTO events SELECT * FROM stage ORDER BY id")
"""
PROGRAM = f"{HELPERS}put('stage', 1, insert_quorum=2); put('events', 2)\n"
DROP = "ALTER TABLE stage DROP PARTITION tuple()"
STALE, GAP = ("duplicated", "stale-read"), ("inconclusive", "ended-lag")


@pytest.fixture
def slow_changes(monkeypatch):
    """Each change lasts until its watcher has acted twice."""
    rounds = {}

    def waiting(lag, statement, original=Lag.waiting):
        original(lag, statement)
        rounds.setdefault(statement, threading.Semaphore(0)).release()

    @contextmanager
    def watched(self, original=execution._Execution._watched):
        with original(self):
            yield
            if self._statement.kind is Kind.CHANGE:
                acted = rounds.setdefault(self._statement, threading.Semaphore(0))
                assert all(acted.acquire(timeout=60) for _ in range(2))

    monkeypatch.setattr(Lag, "waiting", waiting)
    monkeypatch.setattr(execution._Execution, "_watched", watched)


@pytest.mark.parametrize(
    ("is_leader", "sql", "sync", "expected"),
    [
        (0, DROP, 1, STALE),
        (0, DROP, 2, PASSED),
        (1, DROP, 1, PASSED),
        (0, "TRUNCATE TABLE stage", 0, PASSED),
        (0, "OPTIMIZE TABLE stage PARTITION tuple() FINAL", 1, PASSED),
        (0, "OPTIMIZE TABLE stage", 1, PASSED),
    ],
)
def test_the_leader_of_an_old_release_executes_changes(
    verify, real, slow_changes, monkeypatch, is_leader, sql, sync, expected
):
    monkeypatch.setattr(execution, "BLOCKED_SECONDS", math.inf)
    program = f"{PROGRAM}use_leader({is_leader}); run({sql!r}, replication_alter_partitions_sync={sync}); copy()"
    assert finding(verify(f"{real.both} --faults lag", program, STAGING)) == expected


@pytest.mark.parametrize(
    ("then", "expected"),
    [
        ("run('SELECT id FROM stage')", GAP),
        ("run('SELECT name FROM system.parts')", GAP),
        ("run('SYSTEM SYNC REPLICA stage'); copy()", PASSED),
    ],
)
def test_lag_that_ends_for_a_slow_change_is_a_gap(verify, current, slow_changes, monkeypatch, then, expected):
    monkeypatch.setattr(execution, "BLOCKED_SECONDS", 0)
    program = f"{PROGRAM}use(0); run({DROP!r}); use(1); {then}"
    assert finding(verify(f"{current.both} --faults lag", program, STAGING)) == expected


@pytest.mark.parametrize("sql", ["INSERT INTO events SELECT sleep(0.3), 'a'", "TRUNCATE TABLE events"])
def test_a_slow_write_to_another_table_keeps_the_lag(verify, current, slow_changes, monkeypatch, sql):
    monkeypatch.setattr(execution, "BLOCKED_SECONDS", 0)
    program = f"{PROGRAM}use(0); put('stage', 3); run({sql!r}); use(1); copy()"
    assert finding(verify(f"{current.both} --faults lag", program, STAGING)) == ("lost", "stale-read")


@pytest.mark.parametrize(
    ("change", "sync", "expected"),
    [("DROP PARTITION tuple()", 1, GAP), ("DROP PARTITION tuple()", 2, PASSED), ("MODIFY COMMENT 'a'", 1, PASSED)],
)
def test_any_replica_may_execute_a_change_on_cluster(verify, current, change, sync, expected):
    sql = f"ALTER TABLE stage ON CLUSTER default {change}"
    program = f"{PROGRAM}run({sql!r}, alter_sync={sync}); run('SELECT id FROM stage')"
    assert finding(verify(f"{current.both} --faults lag", program, STAGING)) == expected


@pytest.mark.parametrize(
    ("clause", "sync", "expected"),
    [("", 1, ("lost", "stale-schema")), ("ON CLUSTER default", 1, GAP), ("ON CLUSTER default", 2, PASSED)],
)
def test_an_insert_may_reach_a_replica_that_lacks_a_column(verify, current, clause, sync, expected):
    program = f"""{HELPERS}use(0); run("ALTER TABLE events {clause} ADD COLUMN n Int8", alter_sync={sync})
use(1); run('INSERT INTO events FORMAT JSONEachRow {{"id": 1, "n": 5}}')"""
    assert finding(verify(f"{current.both} --faults lag", program, STAGING)) == expected


def test_a_comment_on_cluster_keeps_the_lag(verify, current):
    comment = "ALTER TABLE stage ON CLUSTER default MODIFY COMMENT 'a'"
    program = f"{PROGRAM}use(0); put('stage', 3); run({comment!r}); use(1); copy()"
    assert finding(verify(f"{current.both} --faults lag", program, STAGING)) == ("lost", "stale-read")


@pytest.mark.parametrize(("sync", "expected"), [(0, GAP), (1, PASSED)])
def test_a_sync_waits_only_for_a_mutation_that_has_started(verify, current, sync, expected):
    program = f"""{PROGRAM}run('ALTER TABLE stage DELETE WHERE 1', mutations_sync={sync})
use(1); run('SYSTEM SYNC REPLICA stage'); run('SELECT id FROM stage')"""
    assert finding(verify(f"{current.both} --faults lag", program, STAGING)) == expected


def test_an_old_leader_catches_up_for_the_mutation_of_its_follower(verify, real):
    program = f"""{HELPERS}use_leader(0); put('stage', 1, 3); run('ALTER TABLE stage DELETE WHERE id = 1')
for _ in 1, 2: run('SELECT is_done FROM system.mutations')
urls = os.environ["CLICKHOUSE_URLS"].split(",")
use(1 - urls.index(os.environ["CLICKHOUSE_URL"])); run('SELECT id FROM stage')"""
    assert finding(verify(f"{real.both} --faults lag", program, STAGING)) == GAP


@pytest.mark.parametrize("clause", ["", "PARTITION tuple() FINAL"])
def test_an_old_leader_without_the_parts_optimizes_nothing(verify, real, clause):
    program = f"""{HELPERS}use_leader(0); put('stage', 1)
use(1 - os.environ["CLICKHOUSE_URLS"].split(",").index(os.environ["CLICKHOUSE_URL"]))
run('OPTIMIZE TABLE stage {clause}'); copy()"""
    assert finding(verify(f"{real.both} --faults lag", program, STAGING)) == GAP


@pytest.mark.parametrize(
    ("write", "mode", "expected"),
    [
        ("put('stage', 3)", "PULL", STALE),
        ("put('stage', 3)", "LIGHTWEIGHT", PASSED),
        ("put('stage', 3)", "LIGHTWEIGHT FROM 'r1'", PASSED),
        ("put('stage', 3)", "LIGHTWEIGHT FROM 'r2'", STALE),
        ("run('ALTER TABLE stage DELETE WHERE 1', mutations_sync=1)", "LIGHTWEIGHT", STALE),
        ("put('stage', 3); run('ALTER TABLE stage DELETE WHERE id = 1', mutations_sync=1)", "LIGHTWEIGHT", GAP),
    ],
)
def test_a_sync_catches_up_only_as_far_as_its_mode_waits(verify, reference, write, mode, expected):
    program = f'{PROGRAM}{write}; use(1); run("SYSTEM SYNC REPLICA stage {mode}"); copy()'
    assert finding(verify(f"{reference.both} --faults lag", program, STAGING))[1] == expected[1]
