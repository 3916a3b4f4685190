"""Both backends follow a value from the server's clock to a partition key."""

import time
from contextlib import closing

import pytest

from clickhouse_sim.sql.text.script import split_script
from clickhouse_sim.verify.backends.authority import Authority
from clickhouse_sim.verify.backends.model.backend import ModelBackend
from clickhouse_sim.verify.judge.gaps.clock_partitions import clock_partitions
from clickhouse_sim.verify.judge.gaps.clock_values import Clock
from clickhouse_sim.verify.options import Options
from tests.clickhouse_sim.verify.backends.proxy.support import Run, started

pytestmark = pytest.mark.slow

OLD = "'2020-01-01'"
PLAIN = "MergeTree ORDER BY id"
BY_DAY = f"{PLAIN} PARTITION BY day"
FORWARDS = "Distributed(default, default, events)"
JSON = 'FORMAT JSONEachRow {"id": 1} {"id": 2, "day": "2020-01-01"}'
JOINED = "SELECT * FROM source JOIN (SELECT 1 AS id, today() AS day) AS n USING id"
COPY = "INSERT INTO events SELECT * FROM source"


def table(name, columns="day Date", engine=BY_DAY):
    return f"CREATE TABLE {name} (id UInt64, {columns}) ENGINE = {engine};"


EVENTS = table("events")
WIDE = table("events", "day Date, seen Date")
STAGED = table("stage", "day Date DEFAULT today()", PLAIN) + "INSERT INTO stage (id) VALUES (1);"


def default(columns, rows="(id) VALUES (1)"):
    return f"{table('events', columns)} INSERT INTO events {rows}"


def view(select, target=WIDE, columns="at Date", rows=f"VALUES (1, {OLD})"):
    return (
        f"{target} {table('source', columns, 'Null')} CREATE MATERIALIZED VIEW v TO events AS {select} FROM source;"
        f"INSERT INTO source {rows}"
    )


def through(engine, rows):
    return f"{EVENTS} {table('source', 'day Date DEFAULT today()', engine)} INSERT INTO source {rows}"


def query(select):
    return f"{WIDE} {table('source')} INSERT INTO source VALUES (1, {OLD}); INSERT INTO events {select}"


# Each script, with the origin that its gap names. These also run on ClickHouse 18.16.
PORTABLE = {
    "derived": (default("at DateTime DEFAULT now(), day Date MATERIALIZED toStartOfYear(at)"), "default of `at`"),
    "month": (default("day UInt32 DEFAULT toYYYYMM(now())"), "now() in the default of `day` in default.events"),
    "column named today": (default("at DateTime DEFAULT now(), today Date, day Date DEFAULT today + 1"), ""),
    "old values": (default("day Date DEFAULT today()", f"VALUES (1, {OLD})"), ""),
    "view": (view("SELECT id, toMonday(now()) AS day", EVENTS), "now() in the view default.v"),
    "view with another column": (view("SELECT id, today() AS seen, at AS day"), ""),
    "view with an alias": (view("SELECT id, today() AS seen, seen - 400 AS day"), "today() in the view"),
    "view fills a column": (view("SELECT id, at AS day", table("events", "day Date DEFAULT today()")), ""),
    "default before a view": (view("SELECT *", EVENTS, "day Date DEFAULT today()", JSON), "in default.source"),
    "inner table": (
        f"{table('source')} CREATE MATERIALIZED VIEW events ENGINE = {BY_DAY} AS SELECT id, today() AS day "
        f"FROM source; INSERT INTO source VALUES (1, {OLD})",
        "today() in the view default.events",
    ),
    "values": (default("s String, day Date", f"VALUES (1, '{'(,' * 999}', today())"), "today() in statement 2"),
    "values in another column": (default("s Array(Date), day Date", f"VALUES (1, [today(), today()], {OLD})"), ""),
    "select": (query("SELECT id, today(), day FROM source"), "today() in statement 4"),
    "select into another column": (query("SELECT *, today() FROM source WHERE day < today()"), ""),
    "staged": (EVENTS + STAGED + f"RENAME TABLE stage TO source; {COPY}; DROP TABLE source", "in default.stage"),
}
ON_A_SERVER = {
    **PORTABLE,
    "buffer": (through("Buffer(default, events, 1, 9, 9, 9, 9, 999, 999)", "(id) VALUES (1)"), "in default.source"),
    "old syntax": (default("day Date DEFAULT today()").replace(BY_DAY, "MergeTree(day, id, 8192)"), "of `day`"),
}
ON_THE_MODEL = {
    **PORTABLE,
    "chain": (default("day Date DEFAULT b, b Date DEFAULT toDate(a), a DateTime EPHEMERAL now()"), "of `a`"),
    "no parentheses": (default("day Date DEFAULT CURRENT_TIMESTAMP"), "default of `day`"),
    "old and current numbers": (default("day UInt32 DEFAULT now()", "VALUES (1, 99999), (2, NULL)"), "of `day`"),
    "altered": (
        f"{table('events', 'at Date, day Date DEFAULT at')} INSERT INTO events (id) VALUES (1);"
        "ALTER TABLE events MODIFY COLUMN at Date DEFAULT today(); INSERT INTO events (id) VALUES (2)",
        "default of `at`",
    ),
    "view parses today": (
        view("SELECT toDate(parseDateTimeBestEffort(s)) AS day, today() AS seen", WIDE, "s String", "VALUES ")
        + f"(1, '{time.strftime('%d/%b/%Y')}')",
        "",
    ),
    "distributed": (through(FORWARDS, JSON), "in default.source"),
    "distributed with old values": (through(FORWARDS, f"VALUES (1, {OLD})"), ""),
    "view omits a column": (view("SELECT id", table("events", "day Date DEFAULT today()")), "default of `day`"),
    "alias table": (
        table("events", "day Date DEFAULT today()")
        + "CREATE TABLE a ENGINE = Alias(events); INSERT INTO a (id) VALUES (1)",
        "in default.events",
    ),
    "listed": (query("(day, id) SELECT today(), id FROM source"), "today()"),
    "with": (query("WITH today() AS t, c AS (SELECT t AS d) SELECT 1, x.d, 0 FROM c AS x"), "today()"),
    "join": (query("SELECT 1, s.day, n.day FROM source AS s, (SELECT today() AS day) AS n"), ""),
    "using": (query("SELECT * FROM source JOIN (SELECT 1 AS id, today() AS t) AS n USING id"), ""),
    "left table": (query("SELECT id, day, 0 FROM source JOIN (SELECT 1 AS id, today() AS day) AS n USING id"), ""),
    "latest row": (query("SELECT 1, argMax(day, t), 0 FROM (SELECT *, now() AS t FROM source)"), ""),
    "lambda": (query("SELECT 1, arrayMap(t -> t, [day])[1], today() AS t FROM source"), ""),
    "id with a time": (
        default("u UUID DEFAULT generateUUIDv7(), day Date MATERIALIZED UUIDv7ToDateTime(u)", "VALUES (1, NULL)"),
        "generateUUIDv7() in the default of `u`",
    ),
    "lookup": (
        STAGED.replace(PLAIN, "Join(ANY, LEFT, id)") + query("SELECT 1, joinGet('stage', 'day', id), 0 FROM source"),
        "in default.stage",
    ),
    "left table in a subquery": (query(f"SELECT id, day, 0 FROM ({JOINED})"), ""),
    "right table in a subquery": (query(f"SELECT id, n.day, 0 FROM ({JOINED})"), "today()"),
    "condition": (query("SELECT 1, maxIf(day, day < today()), 0 FROM source"), ""),
    "apply": (
        "CREATE FUNCTION f AS d -> greatest(d, today());" + query("SELECT 1, COLUMNS('day') APPLY f, 0 FROM source"),
        "today()",
    ),
    "lookup by a computed name": (
        STAGED.replace(PLAIN, "Join(ANY, LEFT, id)")
        + query("SELECT 1, joinGet('st' || 'age', 'day', id), 0 FROM source"),
        "in default.stage",
    ),
    "left table listed last": (query(f"SELECT 1, day, 0 FROM ({JOINED.replace('*', 'n.day, source.day')})"), ""),
    "right table listed first": (query(f"SELECT 1, n.day, 0 FROM ({JOINED.replace('*', 'n.*, source.*')})"), "today"),
    "alias used twice": (query(f"SELECT 1, n.day, 0 FROM ({JOINED}) AS n"), "today()"),
    "key of a right join": (query("SELECT *, 0 FROM source RIGHT JOIN (SELECT today() AS day) n USING day"), "today"),
    "scalar": (query("SELECT 1, (SELECT today()), 0"), "today()"),
    "union": (query("SELECT *, day FROM source UNION ALL SELECT id, today(), day FROM source"), "today()"),
    "replace": (query("SELECT * REPLACE (today() AS day), 0 FROM source"), "today()"),
    "except": (query("SELECT * EXCEPT day, today(), day FROM source"), "today()"),
    "array join": (query("SELECT id, d, day FROM source ARRAY JOIN [today()] AS d"), "today()"),
    "after unknown columns": (query("SELECT *, today(), 0 FROM numbers(1)"), "today()"),
    "last after unknown columns": (query("SELECT *, 0, today() FROM numbers(1)"), ""),
    "function": ("CREATE FUNCTION ago AS n -> today() - n;" + query("SELECT 1, ago(9), 0"), "today()"),
    "plain view": (f"{EVENTS} CREATE VIEW source AS SELECT 1 AS id, today() AS d; {COPY}", "view default.source"),
    "created from a query": (f"{EVENTS} CREATE TABLE source ENGINE = Memory AS SELECT 1, today(); {COPY}", "today()"),
    "temporary": (f"{EVENTS} CREATE TEMPORARY TABLE source AS SELECT 1 AS id, today() AS d; {COPY}", "today()"),
    "moved partition": (
        EVENTS
        + STAGED
        + table("source", engine=PLAIN)
        + f"ALTER TABLE source ATTACH PARTITION tuple() FROM stage; {COPY}",
        "in default.stage",
    ),
    "dropped": (
        table("events", engine=PLAIN)
        + table("source", "day Date DEFAULT today()")
        + f"INSERT INTO source (id) VALUES (1); {COPY}; DROP TABLE source",
        "The partition of default.source",
    ),
}


@pytest.fixture(scope="module")
def model(tmp_path_factory):
    with closing(
        ModelBackend(Options((), replicas=1), "", Authority(tmp_path_factory.mktemp("authority")))
    ) as backend:
        yield backend


def check(run, script, origin):
    session = str(time.time_ns())
    for statement in split_script(script):
        run.proxy.query(f"{statement.sql} {statement.data or ''}", session_id=session)
    gaps = [cause.explanation for cause in clock_partitions(run.finish(), Clock(time.time(), time.time()))]
    assert len(gaps) == bool(origin), gaps
    assert all(origin in gap for gap in gaps), gaps


@pytest.mark.parametrize(("script", "origin"), ON_THE_MODEL.values(), ids=ON_THE_MODEL)
def test_on_the_model(model, script, origin):
    check(Run(model), script, origin)


@pytest.mark.parametrize(("script", "origin"), ON_A_SERVER.values(), ids=ON_A_SERVER)
def test_on_a_server(real, script, origin):
    with started(real.urls[:1], "") as run:
        check(run, script, origin)
