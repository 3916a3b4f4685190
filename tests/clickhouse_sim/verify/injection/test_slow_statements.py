"""The duration of a statement must not turn a stale read into a pass."""

import pytest

from clickhouse_sim.verify.backends.model import trial
from tests.clickhouse_sim.verify.programs import PASSED, PIPELINE, STAGING, finding

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_clock_tick")]


@pytest.fixture(autouse=True)
def every_statement_is_slow(monkeypatch):
    monkeypatch.setattr(trial, "BLOCKED_SECONDS", 0)


def program(sql, then):
    other = "os.environ['CLICKHOUSE_URL'] = os.environ['CLICKHOUSE_URLS'].split(',')[1]"
    return f"{PIPELINE}put('stage', 1); put('events', 2); run({sql!r}); {other}; {then}"


@pytest.mark.parametrize("head", ["", "INSERT INTO events (id)", "CREATE TABLE t ORDER BY x AS"])
def test_a_slow_query_keeps_the_lag(verify, head):
    result = verify("--faults lag", program(f"{head} SELECT sleep(0.2) x", "run(COPY)"), STAGING)
    assert finding(result) == ("lost", "stale-read")


def test_lag_that_ends_for_a_slow_change_is_a_gap(verify):
    reading = program("TRUNCATE TABLE events", "run('SELECT id FROM stage')")
    assert finding(verify("--faults lag", reading, STAGING)) == ("inconclusive", "ended-lag")
    assert verify("--faults lag --accept ended-lag", reading, STAGING).exit_code == 0


def test_a_read_after_a_sync_is_no_gap(verify):
    syncing = program("TRUNCATE TABLE events", "run('SYSTEM SYNC REPLICA stage'); run(COPY)")
    assert finding(verify("--faults lag", syncing, STAGING)) == PASSED


def test_a_delayed_insert_waits_for_the_send_queue(verify):
    engine = "Distributed(default, default, events, id) SETTINGS bytes_to_delay_insert = 1"
    schema = f"{STAGING}CREATE TABLE every AS events ENGINE = {engine}"
    loader = f"{PIPELINE}for n in 0, 2: once(values('every', [n, n + 1]))"
    assert finding(verify("--shards 2 --faults lag --no-restart", loader, schema)) == PASSED
