"""A repeated INSERT … SELECT passes only where ClickHouse 26.11 always gives it the same block id."""

import pytest

from tests.clickhouse_sim.verify.programs import PASSED, PIPELINE, finding

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_clock_tick")]

STORED_AGAIN = ("duplicated", "rebuilt-batch")
MERGE, LOST_RESPONSE = "merge-before-retry", "lost-response"
ALL = "SELECT * FROM source ORDER BY ALL"
GROUPED = "SELECT id, max(name) FROM source GROUP BY id ORDER BY id"
ONE_THREAD = " SETTINGS max_threads = 1"


def schema(layout, parts, target="MergeTree"):
    return (
        f"CREATE TABLE events (id UInt64, name String) ENGINE = Replicated{target} ORDER BY id;"
        f"CREATE TABLE source (id UInt64, name String) ENGINE = ReplicatedMergeTree {layout};"
    ) + "".join(f"INSERT INTO source VALUES ({n}, 'n');" for n in range(parts))


def copy(select):
    return f"{PIPELINE}run('INSERT INTO events {select}', insert_deduplication_token='copy')"


CASES = {
    "sorted by threads": (LOST_RESPONSE, "ORDER BY name", 3, ALL, STORED_AGAIN),
    "sorted by one thread": (MERGE, "ORDER BY name", 3, ALL + ONE_THREAD, PASSED),
    "in key order, without a merge": (LOST_RESPONSE, "ORDER BY id", 3, ALL, PASSED),
    "in key order, from one part": (MERGE, "ORDER BY id", 1, ALL + ONE_THREAD, STORED_AGAIN),
    "unsorted, from one part": (MERGE, "ORDER BY id", 1, "SELECT * FROM source", STORED_AGAIN),
    "grouped": (MERGE, "ORDER BY name", 3, GROUPED, PASSED),
    "grouped by partition": (MERGE, "PARTITION BY id ORDER BY name", 2, GROUPED, STORED_AGAIN),
    "grouped by one thread": (MERGE, "PARTITION BY id ORDER BY name", 2, GROUPED + ONE_THREAD, PASSED),
    "a total": (MERGE, "ORDER BY id", 3, "SELECT sumIf(id, id > 0), max(name) FROM source", PASSED),
    "a scalar subquery": (MERGE, "ORDER BY id", 3, "SELECT (SELECT max(id) FROM source), toString(1)", PASSED),
}


@pytest.mark.parametrize(("fault", "layout", "parts", "select", "expected"), CASES.values(), ids=CASES)
def test_a_token_protects_a_copy_only_if_its_chunks_cannot_differ(verify, fault, layout, parts, select, expected):
    assert finding(verify(f"--faults {fault}", copy(select), schema(layout, parts))) == expected


def test_a_replacing_target_absorbs_the_second_copy(verify):
    tables = schema("ORDER BY name", 3, target="ReplacingMergeTree")
    assert finding(verify(f"--faults {MERGE}", copy(ALL), tables)) == PASSED
