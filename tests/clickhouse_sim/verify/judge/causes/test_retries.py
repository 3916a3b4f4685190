"""What a retry finds on the replicas, and which insert the cause names as repeated."""

import asyncio
import json
from itertools import count

import pytest

from replica.protocol.log_entry import MERGE_TYPES
from replica.server.service.server import Server
from tests.clickhouse_sim.verify.programs import NATIVE, PASSED, TABLE, finding
from tests.support.lag import slow_down

pytestmark = pytest.mark.slow

REPEATS_BOTH_INSERTS = """
for attempt in range(9):
    sql(f"INSERT INTO orders VALUES (1, 'order', {attempt})")
    if not insert(EVENTS): break
"""
STARTS_OVER = """
attempt = 0
while any(insert([each | {"loaded_at": attempt} for each in batch]) for batch in BATCHES): attempt += 1
"""
CHECKS_AFTER_A_PAUSE = """
def is_stored():
    sql("SELECT 1")  # restarts the killed replica
    time.sleep(1)  # enough for a fetch, if it were allowed
    return sql("SELECT count() FROM events") != "0"
while insert(EVENTS, insert_deduplication_token=uuid.uuid4()) and not is_stored(): pass
"""
COUNTS_ATTEMPTS = """
done = 0
for _ in BATCHES: done += not insert(BATCHES[done])
"""
HTTP_TIMEOUT = """
from http.client import HTTPConnection
first = HTTPConnection(os.environ["CLICKHOUSE_HOST"], os.environ["CLICKHOUSE_PORT"])
first.request("POST", "/", "INSERT INTO events (id) VALUES (1)")
while sql("SELECT count() FROM events") == "0": pass
first.close()
"""
NATIVE_TIMEOUT = """
import socket, threading
from clickhouse_driver import Client
from clickhouse_driver.protocol import ClientPacketTypes
first = Client(os.environ["CLICKHOUSE_HOST"], int(os.environ["CLICKHOUSE_NATIVE_PORT"]))
threading.Thread(target=first.execute, args=("INSERT INTO events (id) VALUES", [(1,)])).start()
while sql("SELECT count() FROM events") == "0": pass
first.connection.socket.{}
"""


@pytest.mark.parametrize(
    ("program", "key"), [(REPEATS_BOTH_INSERTS, ""), (STARTS_OVER, "--key events=id")], ids=["step", "input"]
)
def test_an_earlier_insert_is_repeated_with_other_values(verify, program, key):
    schema = TABLE + TABLE.replace("events", "orders")
    result = verify(f"--faults lost-request --position 2 {key}", program, schema)
    assert finding(result) == ("duplicated", "changed-value")
    explanation = json.loads(result.stdout)["runs"][-1]["cause"]["explanation"]
    assert "The retry of insert 1 has another block id because column `loaded_at` changed" in explanation


def test_the_next_batch_is_not_taken_for_a_retry(verify):
    program = (
        "failed = insert(BATCHES[0]); retry(BATCHES[1]); failed and sql('INSERT INTO copy SELECT * FROM events')"
    )
    result = verify("--faults lost-response --position 1", program, TABLE + TABLE.replace("events", "copy"))
    assert finding(result) == ("duplicated", "unexplained")


def test_a_program_that_retries_is_not_said_to_ignore_the_error(verify):
    assert finding(verify("--faults lost-request --position 1", COUNTS_ATTEMPTS)) == ("lost", "skipped-insert")


def test_other_replicas_still_lag_after_the_killed_one_has_restarted(verify):
    result = verify("--faults kill-after-commit", CHECKS_AFTER_A_PAUSE)
    assert finding(result) == ("duplicated", "changed-token")


def test_the_lag_ends_for_a_program_that_waits_for_replication(verify):
    program = "if insert(EVENTS): sql('SYSTEM SYNC REPLICA events')"
    assert finding(verify("--faults kill-after-commit", program)) == PASSED


def test_a_final_optimize_reaches_every_replica_before_the_tables_are_read(verify, monkeypatch):
    slow_down(monkeypatch, "r3", MERGE_TYPES)
    program = """
while insert(EVENTS, insert_deduplication_token=uuid.uuid4()): pass
sql("SYSTEM SYNC REPLICA events")
sql("OPTIMIZE TABLE events FINAL DEDUPLICATE")
"""
    assert finding(verify("--faults lost-response", program)) == PASSED


@pytest.mark.parametrize(
    ("first", "retried_id"),
    [
        (HTTP_TIMEOUT, 1),
        (HTTP_TIMEOUT, 2),
        (NATIVE_TIMEOUT.format("shutdown(socket.SHUT_RDWR)"), 2),
        (NATIVE_TIMEOUT.format("sendall(bytes([ClientPacketTypes.CANCEL]))"), 2),
    ],
    ids=["deduplicated", "stored", "native disconnect", "native cancel"],
)
def test_a_retry_after_a_client_timeout_without_a_fault_is_inconclusive(verify, monkeypatch, first, retried_id):
    insert, retried = Server.insert, asyncio.Event()
    arrivals = count(1)

    async def answer_after_the_retry(*arguments):
        is_retry = next(arrivals) > 1
        outcome = await insert(*arguments)
        if is_retry:
            retried.set()
        await retried.wait()
        return outcome

    monkeypatch.setattr(Server, "insert", answer_after_the_retry)
    program = first + f"sql('INSERT INTO events (id) VALUES ({retried_id})')"
    assert finding(verify("--faults read-only", program)) == ("inconclusive", "client-timeout")


@pytest.mark.parametrize(("second", "token", "copies"), [("EVENTS", 2, 6), ("EVENTS", 1, 0), ("BATCHES[0]", 2, 2)])
def test_rows_that_are_stored_twice_without_a_fault_are_a_gap(verify, second, token, copies):
    program = f"retry(EVENTS, insert_deduplication_token=1); retry({second}, insert_deduplication_token={token})"
    result = verify("--faults read-only --position 1", program)
    assert finding(result) == (("inconclusive", "equal-rows") if copies else PASSED)
    assert (f"default.events has {copies} duplicate rows" in result.stdout) == bool(copies)


def test_a_retry_in_smaller_native_blocks_is_named(verify):
    program = "insert(EVENTS, async_insert=0) and retry(EVENTS, async_insert=0, insert_block_size=2)"
    result = verify("--faults lost-response", NATIVE + program)
    assert finding(result) == ("duplicated", "rebuilt-batch")
    assert "block size" in json.loads(result.stdout)["runs"][-1]["cause"]["remedy"]


def test_a_disconnect_in_the_middle_of_an_insert_is_named(verify):
    result = verify("--faults read-only", NATIVE + "insert([{'id': 'x'}]); retry(EVENTS)")
    assert finding(result) == ("inconclusive", "failed-insert")
    assert "disconnects" in json.loads(result.stdout)["runs"][-1]["cause"]["remedy"]


@pytest.mark.slow
def test_an_unnoticed_timeout_in_one_run_without_faults_is_no_loss(verify, no_clock_tick, unrestored):
    marker = str(unrestored / "has run")
    program = f"retry(EVENTS)\nif not os.path.exists({marker!r}): retry(EVENTS); os.mkdir({marker!r})"
    assert finding(verify("--faults lost-request", program)) == ("inconclusive", "client-timeout")
