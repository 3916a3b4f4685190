"""A client resends a request on a busy machine, or forms other batches. The fault must still fire at its place."""

import pytest

from tests.clickhouse_sim.verify.programs import PASSED, PIPELINE, STAGING, finding

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_clock_tick")]

INSERT, DELETE = "INSERT INTO events (id) VALUES ({})", "ALTER TABLE events DELETE WHERE id = {}"
READ = "SELECT count() FROM events WHERE id = {}"


@pytest.mark.parametrize(
    ("request_text", "busy_runs", "place"),
    [
        (INSERT, "> 2", "--position 4"),
        (INSERT, "> 1", "--position 4"),
        (INSERT, "== 1", "--position 5"),
        (DELETE, "> 2", "--statement 4"),
        (READ, "> 2", "--statement 4"),
        ("TRUNCATE TABLE stage", "> 2", "--statement 4"),
    ],
)
def test_a_retry_does_not_take_the_fault_of_a_later_request(verify, unrestored, request_text, busy_runs, place):
    program = f"""{PIPELINE}
with open({str(unrestored / "runs")!r}, "a") as runs:
    runs.write(".")
    is_busy = runs.tell() {busy_runs}
put("events", 1, 2, 3)
for _ in range(1 + is_busy): run({request_text.format(1)!r}, insert_deduplication_token="resent")
put("events", 4)
try: once({request_text.format(2)!r})
except OSError: sys.exit()
put("events", 5)
"""
    assert verify(f"--faults lost-request {place}", program, STAGING).exit_code == 1


def with_other_batches(unrestored, store):
    """Only the two runs without faults agree on the batches, as those of a Kafka consumer can by chance."""
    return f"""{PIPELINE}
with open({str(unrestored / "runs")!r}, "a") as runs:
    runs.write(".")
    batches = [(1, 2), (3, 4)] if runs.tell() <= 2 else [(3, 4), (2, 1)]
def ignoring(text):
    try: once(text)
    except OSError: pass
for batch in batches: {store}
"""


@pytest.mark.parametrize(("send", "expected"), [("run", PASSED), ("ignoring", ("lost", "ignored-error"))])
def test_a_fault_fires_although_its_batch_does_not_occur_again(verify, unrestored, send, expected):
    program = with_other_batches(unrestored, f"{send}(values('events', batch))")
    assert finding(verify("--faults lost-request --position 1", program, STAGING)) == expected


def test_an_insert_into_another_table_does_not_stand_for_that_batch(verify, unrestored):
    program = with_other_batches(unrestored, "put('events' if 1 in batch else 'stage', *batch)")
    assert finding(verify("--faults lost-request --position 1", program, STAGING)) == ("inconclusive", "not-fired")
