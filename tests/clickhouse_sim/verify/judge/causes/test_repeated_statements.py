"""The cause of a repeated statement depends only on the inserts that reach its tables."""

import pytest

from tests.clickhouse_sim.verify.programs import PIPELINE, STAGING, finding

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_clock_tick")]

SCHEMA = STAGING + "CREATE TABLE other AS stage; INSERT INTO events VALUES (7, 'old')"
SWAP = "EXCHANGE TABLES stage AND events"


@pytest.mark.parametrize(
    ("statement", "cause"),
    [
        (SWAP, "repeated-exchange"),
        ("ALTER TABLE events UPDATE name = concat(name, '!') WHERE 1", "repeated-mutation"),
    ],
)
def test_another_job_inserts_before_the_retry(verify, statement, cause):
    program = f"""
put('stage', 1)
jobs = [{statement!r}, values('other', [2])]
for job in jobs:
    try: once(job, mutations_sync=2)
    except OSError: jobs.append(job)
"""
    result = verify("--replicas 1 --faults lost-response --statement 2", PIPELINE + program, SCHEMA)
    assert finding(result)[1] == cause


@pytest.mark.parametrize(
    "fill",
    [
        ["INSERT INTO other VALUES (1, 'a')", "ALTER TABLE stage REPLACE PARTITION tuple() FROM other"],
        ["SELECT 1", "CREATE OR REPLACE TABLE stage ORDER BY id AS SELECT toUInt64(1) AS id, 'a' AS name"],
    ],
)
def test_the_staging_table_is_refilled_through_another_table(verify, fill):
    program = f"attempts(lambda: [once(each) for each in {['TRUNCATE other', *fill, SWAP]}])"
    result = verify("--replicas 1 --faults lost-response --statement 4", PIPELINE + program, SCHEMA)
    assert finding(result)[1] == "swapped-out-table"
