"""`live-insert` and `second-copy` through the proxy."""

import pytest

from tests.clickhouse_sim.verify.backends.proxy.support import CLIENTS, PLAIN
from tests.clickhouse_sim.verify.programs import PASSED, failures, finding

pytestmark = pytest.mark.slow

SCHEMA = f"""{PLAIN}
CREATE TABLE names (name String) ENGINE = MergeTree ORDER BY name;
CREATE MATERIALIZED VIEW mv TO names AS SELECT name FROM events;
INSERT INTO events VALUES (1, 'a'), (2, 'b');
"""
QUERY = "SELECT upper(name) AS name FROM events"


@pytest.mark.parametrize("protocol", CLIENTS)
def test_a_recreated_view_misses_a_row(verify, servers, protocol):
    program = f"once('DROP TABLE mv'); once('CREATE MATERIALIZED VIEW mv TO names AS {QUERY}')"
    result = verify(f"{servers.one} --faults live-insert --statement 1", CLIENTS[protocol] + program, SCHEMA)
    assert finding(result) == ("lost", "recreated-view")


def test_modify_query_holds_on_clickhouse(verify, reference):
    program = f"once('ALTER TABLE mv MODIFY QUERY {QUERY}')"
    result = verify(f"{reference.one} --faults live-insert", CLIENTS["http"] + program, SCHEMA)
    assert finding(result) == PASSED, failures(result)


def test_populate_needs_the_model(verify, reference):
    program = f"once('CREATE MATERIALIZED VIEW v ENGINE = MergeTree ORDER BY name POPULATE AS {QUERY}')"
    result = verify(f"{reference.one} --faults live-insert", CLIENTS["http"] + program, SCHEMA)
    assert finding(result) == ("inconclusive", "needs-model")


@pytest.mark.parametrize(
    "statements",
    [
        [f"CREATE MATERIALIZED VIEW v TO distinct_names AS {QUERY}", f"INSERT INTO distinct_names {QUERY}"],
        [f"ALTER TABLE mv MODIFY QUERY {QUERY}", "ALTER TABLE names DELETE WHERE name = lower(name)"],
        ["RENAME TABLE mv TO other_mv"],
    ],
    ids=["backfill", "mutation", "rename"],
)
def test_an_insert_that_would_have_to_stay_open_needs_the_model(verify, reference, statements):
    schema = f"{SCHEMA} CREATE TABLE distinct_names (name String) ENGINE = ReplacingMergeTree ORDER BY name;"
    program = f"for text in {statements!r}: once(text)"
    result = verify(f"{reference.one} --faults live-insert --accept live-rows", CLIENTS["http"] + program, schema)
    assert finding(result) == ("inconclusive", "needs-model")


def test_two_copies_both_pass_a_check(verify, reference):
    program = "if once('SELECT count() FROM events') == ['2']: put('events', 3, send=once)"
    result = verify(f"{reference.one} --faults second-copy", CLIENTS["http"] + program, SCHEMA)
    assert finding(result) == ("duplicated", "second-copy")
