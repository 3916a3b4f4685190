"""A report blames an HTTP session only for what its loss can have changed."""

import pytest

from tests.clickhouse_sim.verify.programs import PASSED, PIPELINE, STAGING, finding

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_clock_tick")]


def test_an_unrelated_setting_is_not_blamed_for_a_new_token(verify):
    program = f"""{PIPELINE}
run("SET max_threads = 2", session_id="s")
while insert(EVENTS, session_id="s", insert_deduplication_token=uuid.uuid4()): pass
"""
    assert finding(verify("--faults lost-response --position 1", program)) == ("duplicated", "changed-token")


def test_a_lost_format_setting_may_explain_other_rows(verify):
    program = f"""{PIPELINE}
run("SET input_format_csv_skip_first_lines = 1", session_id="s")
run("INSERT INTO events FORMAT CSV\\n0,header\\n1,one", session_id="s")
"""
    result = verify("--faults lost-response --position 1", program, STAGING)
    assert finding(result) == ("duplicated", "rebuilt-batch")
    assert "A session was lost too. The effect of statement 1 (SET input_format" in result.stdout


@pytest.mark.parametrize(
    ("first", "expected"),
    [("SELECT 1", ("duplicated", "rebuilt-batch")), ("DROP TEMPORARY TABLE IF EXISTS t", PASSED)],
)
def test_a_temporary_table_can_survive_an_error(verify, first, expected):
    program = f"""{PIPELINE}
steps = [{first!r}, "CREATE TEMPORARY TABLE IF NOT EXISTS t (id UInt64, name String)", values("t", [1])]
attempts(lambda: [once(step, session_id="s") for step in (*steps, COPY.replace("stage", "t"))])
"""
    assert finding(verify("--faults read-only-outage --routing sticky --position 1", program, STAGING)) == expected


def test_a_copy_that_outwaits_a_locked_session_is_not_called_missing(verify):
    program = f"""{PIPELINE}
create = "CREATE TEMPORARY TABLE IF NOT EXISTS t (id UInt64, name String)"
steps = [create, values("t", [1]), COPY.replace("stage", "t")]
attempts(lambda: [once(step, session_id="s", insert_deduplication_token=1) for step in steps])
"""
    assert finding(verify("--faults late-request --position 1", program, STAGING)) == (
        "duplicated",
        "surviving-session",
    )
