"""A loader whose ReplacingMergeTree merges different rows of one insert gets a gap, and an upsert does not."""

import json

import pytest

from clickhouse_sim.testing import ThrowawayCluster
from tests.clickhouse_sim.verify.programs import PASSED, PIPELINE, finding

pytestmark = pytest.mark.slow

MERGED = ("inconclusive", "merged-rows")
COLUMNS = "session UInt64, at DateTime64(3), id UInt64"
ONE_CELL = "--faults lost-request --position 1"


def clicks(engine="", order_by="(session, at)", columns="", name="clicks"):
    return f"CREATE TABLE {name} ({COLUMNS}{columns}) ENGINE = ReplacingMergeTree({engine}) ORDER BY {order_by};"


def loader(*batches, table="clicks"):
    """Each row is a millisecond and an id."""
    rows = [[{"session": 1, "at": f"2024-03-01 10:00:00.00{ms}", "id": n} for ms, n in batch] for batch in batches]
    return f"for batch in {rows}: retry(batch, table={table!r})"


SAME_TIME, APART = [(1, 1), (1, 2)], [(1, 1), (2, 2)]
RAW = f"CREATE TABLE raw ({COLUMNS}) ENGINE = Null;"
VIEW = "CREATE MATERIALIZED VIEW mv TO clicks AS SELECT * FROM raw;"
INNER = "CREATE MATERIALIZED VIEW mv ENGINE = ReplacingMergeTree ORDER BY session AS SELECT session, id FROM raw;"
NAMES = "CREATE TABLE users (id UInt64) ENGINE = MergeTree ORDER BY id; INSERT INTO users VALUES (1), (2);"
JOINING = (
    RAW + NAMES + "CREATE MATERIALIZED VIEW mv TO clicks AS SELECT session, at, id FROM raw JOIN users USING id;"
)
FILTERING = RAW + NAMES + VIEW.replace(";", " WHERE id IN (SELECT id FROM users);")
SENDING = """
CREATE TABLE everywhere AS clicks ENGINE = Distributed(default, default, clicks, session);
CREATE MATERIALIZED VIEW mv TO everywhere AS SELECT * FROM raw;
"""
COPY = PIPELINE + 'run("INSERT INTO clicks SELECT 1, toDateTime64(5, 3), number FROM numbers(2)")'
SWAP = f"""
sql({clicks(name="stage")!r})
{loader(SAME_TIME, table="stage")}
sql("EXCHANGE TABLES stage AND clicks"); sql("DROP TABLE stage")
"""
CASES = {
    "version from the clock": (
        clicks("stored", columns=", stored DateTime DEFAULT now()"),
        loader(SAME_TIME),
        MERGED,
    ),
    "no version": (clicks(), loader([(3, 3)], SAME_TIME), MERGED),
    "equal versions": (clicks("at", "session"), loader(SAME_TIME), MERGED),
    "expression in the key": (clicks(order_by="(session, toStartOfSecond(at))"), loader(APART), MERGED),
    "empty key": (clicks(order_by="tuple()"), loader(APART), MERGED),
    "computed key": (clicks(order_by="day", columns=", day Date MATERIALIZED toDate(at)"), loader(APART), MERGED),
    "view": (RAW + clicks() + VIEW, loader(SAME_TIME, table="raw"), MERGED),
    "inner table": (RAW + INNER, loader(APART, table="raw"), MERGED),
    "view with a join": (clicks() + JOINING, loader(SAME_TIME, table="raw"), MERGED),
    "view with a subquery": (clicks() + FILTERING, loader(SAME_TIME, table="raw"), MERGED),
    "view into a Distributed table": (RAW + clicks() + SENDING, loader(SAME_TIME, table="raw"), MERGED),
    "copy": (clicks(), COPY, MERGED),
    "swap": (clicks(), SWAP, MERGED),
    "unique key": (clicks(), loader(APART), PASSED),
    "view with a unique key": (RAW + clicks() + VIEW, loader(APART, table="raw"), PASSED),
    "upsert through a join": (clicks("at", "session") + JOINING, loader(APART, table="raw"), PASSED),
    "rows that a view drops": (clicks() + FILTERING, loader([(1, 1), (1, 3)], table="raw"), PASSED),
    "equal rows": (clicks(), loader([(1, 1), (1, 1)]), PASSED),
    "upsert by a later insert": (clicks(), loader([(1, 1)], [(1, 2)]), PASSED),
    "upsert by version": (clicks("at", "session"), loader(APART), PASSED),
    "computed version": (clicks("v", "session", ", v UInt64 DEFAULT id"), loader(SAME_TIME), PASSED),
    "other partitions": (clicks(order_by="session PARTITION BY id"), loader(SAME_TIME), PASSED),
}
PROXIED = {
    "version from the clock": MERGED,
    "view": MERGED,
    "view into a Distributed table": MERGED,
    "computed version": PASSED,
    "view with a join": ("inconclusive", "needs-model"),
    "copy": ("inconclusive", "needs-model"),
}


@pytest.mark.parametrize("case", CASES)
def test_only_different_rows_with_one_key_and_version_are_a_gap(verify, case):
    schema, program, expected = CASES[case]
    assert finding(verify(f"--replicas 1 {ONE_CELL}", program, schema)) == expected


@pytest.mark.parametrize("case", PROXIED)
def test_a_proxy_finds_the_same_or_says_that_it_cannot(verify, case):
    (schema, program, _), expected = CASES[case], PROXIED[case]
    with ThrowawayCluster(1) as cluster:
        (url,) = cluster.urls.values()
        assert finding(verify(f"--against {url} {ONE_CELL}", program, schema)) == expected


@pytest.mark.parametrize("deployment", ["--deployment cloud", "--replicas 2"])
@pytest.mark.parametrize("case", ["equal versions", "upsert by version"])
def test_replicated_and_shared_engines_are_checked_alike(verify, deployment, case):
    schema, program, expected = CASES[case]
    if "replicas" in deployment:
        schema = schema.replace("Replacing", "ReplicatedReplacing")
    assert finding(verify(f"{deployment} {ONE_CELL}", program, schema)) == expected


def test_stated_rows_close_the_gap(verify, tmp_path):
    (tmp_path / "rows.jsonl").write_text(json.dumps({"session": 1, "id": 2}))
    options = f"--replicas 1 {ONE_CELL} --expect clicks={tmp_path / 'rows.jsonl'}"
    assert finding(verify(options, loader(SAME_TIME), clicks())) == PASSED
