"""A busy machine makes a client resend a request. The fault must still fire at its own place."""

import pytest

from tests.clickhouse_sim.verify.programs import PIPELINE, STAGING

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
def test_a_retry_does_not_take_the_fault_of_a_later_request(verify, tmp_path, request_text, busy_runs, place):
    program = f"""{PIPELINE}
with open({str(tmp_path / "runs")!r}, "a") as runs:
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
