"""With materialized_views_ignore_errors, an insert succeeds although a view's target lacks its rows."""

import pytest

from tests.clickhouse_sim.verify.programs import PASSED, PIPELINE, STAGING, failures, finding

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_clock_tick")]

LOST = ("lost", "ignored-view-error")
VIEW = "CREATE MATERIALIZED VIEW v TO events AS SELECT * FROM stage"
FAILING_VIEW = f"{VIEW} WHERE NOT throwIf(id = 3)"
IGNORING = PIPELINE + "def put(*ids, **more): run(values('stage', ids), materialized_views_ignore_errors=1, **more)\n"


@pytest.mark.parametrize(
    ("fault", "expected"),
    [
        ("memory-limit-midway", LOST),
        ("read-only-midway", LOST),
        ("timeout-exceeded-midway,cancelled-midway,outage-midway,kill-between-table-and-view", PASSED),
    ],
)
def test_only_an_error_of_the_view_is_hidden(verify, fault, expected):
    assert finding(verify(f"--faults {fault}", IGNORING + "put(1, 2)", STAGING + VIEW)) == expected


@pytest.mark.parametrize("settings", ["", "async_insert=1", "async_insert=1, wait_for_async_insert=0"])
def test_a_view_that_fails_without_a_fault_loses_rows(verify, settings):
    result = verify("--faults lost-request", IGNORING + f"put(1); put(2, 3, {settings})", STAGING + FAILING_VIEW)
    assert finding(result) == LOST
    assert "Insert 2 was acknowledged" in failures(result)[0]["cause"]["explanation"]


def test_the_user_can_state_that_the_loss_is_intended(verify, tmp_path):
    (expected := tmp_path / "events.jsonl").write_text('{"id": 1, "name": "n1"}')
    for option in (f"--expect events={expected}", "--tables stage"):
        result = verify(f"--faults lost-request {option}", IGNORING + "put(1); put(2, 3)", STAGING + FAILING_VIEW)
        assert finding(result) == PASSED


def test_a_program_that_repeats_the_insert_until_the_view_has_it_passes(verify):
    program = IGNORING + "while run('SELECT count() FROM events') != '2': put(1, 2, insert_deduplication_token='a')"
    assert finding(verify("--faults too-many-parts-midway --replicas 1", program, STAGING + VIEW)) == PASSED
