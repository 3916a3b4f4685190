"""The four rules for a migration's run without faults: each finding, its remedy, and what must not raise an alarm."""

import json
import shlex

import pytest
from click.testing import CliRunner

from clickhouse_sim.cli.main import main
from clickhouse_sim.testing import ThrowawayCluster
from clickhouse_sim.verify import verification
from tests.clickhouse_sim.verify.programs import EXAMPLES

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_clock_tick", "no_faults")]

RIGHT = []
ALL = "ON CLUSTER default"
COLUMNS = "(id UInt64, day Date, amount UInt64, fee UInt64, tag String)"
ROWS = "(1, '2024-01-10', 5, 1, 'a'), (2, '2024-01-10', 20, 2, 'b'), (3, '2024-02-10', 50, 3, 'b')"
TABLE = f"CREATE TABLE events {COLUMNS} ENGINE = ReplicatedMergeTree ORDER BY id;"
FILL = f"INSERT INTO events VALUES {ROWS};"
EVENTS = TABLE + FILL
SUMS = "SELECT day, sum(amount) AS amount, sum(fee) AS fee FROM events GROUP BY day"


def table(name, columns, engine="ReplicatedMergeTree", key="id"):
    return f"CREATE TABLE {name} {ALL} {columns} ENGINE = {engine} ORDER BY {key};"


def view(select, target="totals", name="mv"):
    return f"CREATE MATERIALIZED VIEW {name} {ALL} TO {target} AS {select};"


def backfilled(select, backfill=None, target="totals"):
    return f"{view(select, target)} INSERT INTO {target} {backfill or select};"


TOTALS = table("totals", "(day Date, amount UInt64, fee UInt64)", "ReplicatedSummingMergeTree", "day")
WITH_VIEW = TABLE + TOTALS + view(SUMS) + FILL


@pytest.fixture
def no_faults(monkeypatch):
    """End after the runs without faults."""

    def run_faults(self, baseline):
        self.report.coverage = list(map(verification._cell_of, self.fixed))
        self.report.set_runs(self.fixed)
        yield self.report

    monkeypatch.setattr(verification._Verification, "run_faults", run_faults)


@pytest.fixture
def migrate(tmp_path):
    def migrate(schema, migration, options="--replicas 2"):
        (tmp_path / "schema.sql").write_text(schema)
        (tmp_path / "migration.sql").write_text(migration)
        files = ["--schema", str(tmp_path / "schema.sql"), "--migration", str(tmp_path / "migration.sql")]
        arguments = ["verify", "--format", "json", *files, *shlex.split(options)]
        result = CliRunner().invoke(main, arguments, catch_exceptions=False)
        assert result.stdout, result.stderr
        return json.loads(result.stdout)

    return migrate


def causes(report):
    """Return the exit code, the kind and the statement of each."""
    found = [run for run in report["runs"] if run["cause"]]
    print([run["cause"] for run in found])
    return [(3 if run["gap"] else 1, run["cause"]["kind"], run["cause"]["statement"]) for run in found]


def finding(kind, statement):
    return [(1, kind, statement)]


# --- the servers of a shard ---

NEW = "CREATE TABLE ratings{} (id UInt64) ENGINE = {} ORDER BY id"
REPLICATED = "ReplicatedMergeTree('/ratings/{shard}', '{replica}')"
LOCAL_DDL = finding("local-ddl", 1)
SERVERS = {
    "table": (NEW.format("", REPLICATED), LOCAL_DDL),
    "table on all": (NEW.format(" ON CLUSTER '{cluster}'", REPLICATED), RIGHT),
    "drop": ("DROP VIEW mv", LOCAL_DDL),
    "query": (f"ALTER TABLE mv MODIFY QUERY {SUMS} HAVING amount > 0", LOCAL_DDL),
    "setting": ("ALTER TABLE events MODIFY SETTING merge_with_ttl_timeout = 60", LOCAL_DDL),
    "function": ("CREATE FUNCTION twice AS x -> 2 * x", LOCAL_DDL),
    "database": ("CREATE DATABASE archive", LOCAL_DDL),
    "replicated ALTER": ("ALTER TABLE events ADD COLUMN note String", RIGHT),
    "staging table": (NEW.format("", "MergeTree") + "; DROP TABLE ratings", RIGHT),
    "not replicated": (NEW.format(f" {ALL}", "MergeTree"), finding("not-replicated", 1)),
    "per server": (NEW.format(f" {ALL}", "MergeTree") + " COMMENT 'A per-server cache'", RIGHT),
    "inner table": (
        f"CREATE MATERIALIZED VIEW ids {ALL} ENGINE = MergeTree ORDER BY id AS SELECT id FROM events",
        finding("not-replicated", 1),
    ),
}


@pytest.mark.parametrize("case", SERVERS)
def test_the_servers_of_a_shard_stay_equal(migrate, case):
    migration, expected = SERVERS[case]
    assert causes(migrate(WITH_VIEW, migration)) == expected


@pytest.mark.parametrize("options", ["--replicas 1", "--deployment cloud"])
def test_one_server_and_cloud_need_neither_on_cluster_nor_replicated(migrate, options):
    schema = EVENTS.replace("Replicated", "") if "cloud" in options else EVENTS
    assert causes(migrate(schema, NEW.format("", "MergeTree"), options)) == RIGHT


def test_a_replicated_database_spreads_a_table_but_not_its_rows(migrate):
    schema = f"CREATE DATABASE app ENGINE = Replicated('/app', '{{shard}}', '{{replica}}'); USE app; {EVENTS}"
    create = NEW.replace("ratings", "app.ratings")
    assert causes(migrate(schema, create.format("", "ReplicatedMergeTree"))) == RIGHT
    assert causes(migrate(schema, create.format("", "MergeTree"))) == finding("not-replicated", 1)


# --- inserts ---

NAMES = table("names", "(id UInt64, name String)")
LOOKUP = TABLE + TOTALS + NAMES + view("SELECT day, amount FROM events WHERE id NOT IN (SELECT id FROM names)") + FILL
TAGS = table("tags", "(id UInt64, tag UInt64)")
INSERTS = {
    "dropped target": (WITH_VIEW, f"DROP TABLE totals {ALL} SYNC", finding("refused-insert", 1)),
    "view dropped first": (WITH_VIEW, f"DROP VIEW mv {ALL}; DROP TABLE totals {ALL} SYNC", RIGHT),
    "dropped lookup": (LOOKUP, f"DROP TABLE names {ALL} SYNC", finding("refused-insert", 1)),
    "other type": (WITH_VIEW, "ALTER TABLE events MODIFY COLUMN fee String", finding("refused-insert", 1)),
    "wider type": (WITH_VIEW, "ALTER TABLE events MODIFY COLUMN fee UInt128", RIGHT),
    "broken before": (WITH_VIEW + "DROP TABLE totals SYNC;", "ALTER TABLE events ADD COLUMN note String", RIGHT),
    "only some values": (
        EVENTS,
        TAGS + view("SELECT id, toUInt64(concat(tag, 'x')) AS tag FROM events", "tags"),
        [(3, "live-rows", 2)],
    ),
    "the stored values": (
        TABLE + "INSERT INTO events (id, tag) VALUES (1, 'n7');",
        TAGS + view("SELECT id, toUInt64(replaceOne(tag, 'n', '')) AS tag FROM events", "tags"),
        RIGHT,
    ),
}


@pytest.mark.parametrize("case", INSERTS)
def test_a_row_can_still_be_inserted(migrate, case):
    schema, migration, expected = INSERTS[case]
    assert causes(migrate(schema, migration)) == expected


def test_the_remedy_names_every_view_whose_target_is_dropped(migrate):
    schema = WITH_VIEW + TAGS + view("SELECT id FROM events", "tags", "tags_mv")
    report = migrate(schema, "DROP TABLE totals; DROP TABLE tags", "--replicas 1")
    [remedy] = {run["cause"]["remedy"] for run in report["runs"] if run["cause"]}
    assert "first drop default.mv and default.tags_mv." in remedy


# --- targets ---

OLD = WITH_VIEW.replace("events", "old_events").replace("totals", "old_totals").replace(" mv", " old_mv")
COPY = "INSERT INTO events SELECT * FROM old_events;"
COPY_BOTH = COPY + "INSERT INTO totals SELECT * FROM old_totals FINAL;"
EMPTY = TABLE + TOTALS + view(SUMS)
SWAPPED = "SELECT day, sum(fee), sum(amount) FROM events GROUP BY day"
STATES = table("totals", "(day Date, n AggregateFunction(uniq, UInt64))", "ReplicatedAggregatingMergeTree", "day")
UNIQUE = "SELECT day, uniqState(id) AS n FROM events GROUP BY day"
PLAIN = table("totals", "(id UInt64, amount UInt64, at DateTime DEFAULT now())")
NAMED = NAMES + "INSERT INTO names VALUES (1, 'one'), (2, 'two');"
JOINED = "SELECT id, name FROM events JOIN names USING id"
ARCHIVE = TOTALS.replace("totals", "archive") + "INSERT INTO archive VALUES ('2020-01-01', 7, 7);"
MONTHS = table("months", "(month Date, amount UInt64)", "ReplicatedSummingMergeTree", "month")
BY_MONTH = "SELECT toStartOfMonth(day) AS month, amount FROM totals"


def sums(condition):
    return SUMS.replace("GROUP", f"WHERE {condition} GROUP")


TARGETS = {
    "copy of both": (OLD + EMPTY, COPY_BOTH, finding("doubled-target", 2)),
    "copy of one": (OLD + EMPTY, COPY, RIGHT),
    "backfill": (EVENTS, TOTALS + backfilled(SUMS), RIGHT),
    "backfill of a full target": (WITH_VIEW, f"INSERT INTO totals {SUMS}", finding("doubled-target", 1)),
    "swapped columns": (EVENTS, TOTALS + backfilled(SUMS, SWAPPED), finding("wrong-target", 3)),
    "smaller totals": (
        EVENTS,
        TOTALS + backfilled(SUMS, SUMS.replace("sum(amount)", "count()")),
        finding("wrong-target", 3),
    ),
    "forgotten column": (
        EVENTS,
        TOTALS + backfilled(SUMS, "(day, amount) SELECT day, sum(amount) FROM events GROUP BY day"),
        finding("wrong-target", 3),
    ),
    "forgotten key": (
        EVENTS,
        TOTALS + backfilled(SUMS, "(amount, fee) SELECT amount, fee FROM events WHERE id = 3"),
        finding("wrong-target", 3),
    ),
    "join that finds nothing": (
        EVENTS + NAMED,
        table("totals", "(id UInt64, name String)")
        + backfilled(JOINED, "SELECT e.id, name FROM events e LEFT JOIN names n ON n.id = e.amount WHERE e.id < 3"),
        finding("wrong-target", 3),
    ),
    "column that the old target lacked": (
        WITH_VIEW,
        table("years", "(year UInt16, amount UInt64, n UInt64)", "ReplicatedSummingMergeTree", "year")
        + backfilled(
            "SELECT toYear(day) AS year, sum(amount) AS amount, count() AS n FROM events GROUP BY year",
            "(year, amount) SELECT toYear(day), amount FROM totals",
            "years",
        ).replace(" mv ", " years_mv "),
        RIGHT,
    ),
    "one of two new columns updated": (
        TABLE + PLAIN + view("SELECT id, amount FROM events") + FILL,
        "ALTER TABLE totals ADD COLUMN twice UInt64, ADD COLUMN fee UInt64;"
        "ALTER TABLE mv MODIFY QUERY SELECT id, amount, 2 * amount AS twice, fee FROM events;"
        "ALTER TABLE totals UPDATE twice = 2 * amount WHERE 1",
        RIGHT,
    ),
    "part of a group": (EVENTS, TOTALS + backfilled(SUMS, sums("id > 1")), RIGHT),
    "cut-off": (EVENTS, TOTALS + backfilled(sums("day >= '2024-02-01'"), sums("day < '2024-02-01'")), RIGHT),
    "cut-off by id": (EVENTS, TOTALS + backfilled(sums("id >= 9"), sums("id < 9")), RIGHT),
    "forgotten filter": (
        EVENTS,
        TOTALS + backfilled(sums("id > 1"), SUMS),
        finding("wrong-target", 3),
    ),
    "states": (EVENTS, STATES + backfilled(UNIQUE), RIGHT),
    "other states": (
        EVENTS,
        STATES + backfilled(UNIQUE, UNIQUE.replace("(id)", "(toUInt64(1))")),
        finding("wrong-target", 3),
    ),
    "clock": (
        EVENTS,
        PLAIN + backfilled("SELECT id, amount, now() AS at FROM events", "SELECT id, amount, day FROM events"),
        RIGHT,
    ),
    "join": (EVENTS + NAMED, table("totals", "(id UInt64, name String)") + backfilled(JOINED), RIGHT),
    "two views": (
        EVENTS,
        TOTALS + view(sums("tag = 'a'"), name="mv_a") + backfilled(sums("tag = 'b'"), SUMS),
        RIGHT,
    ),
    "chain": (EVENTS, TOTALS + MONTHS + view(BY_MONTH, "months", "months_mv") + backfilled(SUMS), RIGHT),
    "chain filled twice": (
        EVENTS,
        f"{TOTALS}{MONTHS}{view(BY_MONTH, 'months', 'months_mv')}{backfilled(SUMS)} INSERT INTO months {BY_MONTH}",
        finding("doubled-target", 6),
    ),
    "import": (WITH_VIEW + ARCHIVE, "INSERT INTO totals SELECT * FROM archive", RIGHT),
    "unequal before": (
        WITH_VIEW + "INSERT INTO totals VALUES ('2024-01-10', 7, 7);",
        f"INSERT INTO totals {SUMS}",
        RIGHT,
    ),
    "rows of the old query": (
        WITH_VIEW,
        f"ALTER TABLE mv {ALL} MODIFY QUERY {SUMS.replace('sum(fee)', 'count()')};"
        "INSERT INTO events VALUES (4, '2024-03-01', 8, 8, 'c')",
        RIGHT,
    ),
    "update": (WITH_VIEW, "ALTER TABLE totals UPDATE fee = fee + 100 WHERE 1", finding("wrong-target", 1)),
    "populate": (
        EVENTS.replace("Replicated", ""),
        f"CREATE MATERIALIZED VIEW mv ENGINE = SummingMergeTree ORDER BY day POPULATE AS {SUMS};"
        f"INSERT INTO mv {SUMS}",
        finding("doubled-target", 2),
    ),
}


@pytest.mark.parametrize("case", TARGETS)
def test_a_target_has_only_what_its_views_would_give(migrate, case):
    schema, migration, expected = TARGETS[case]
    assert causes(migrate(schema, migration, "--replicas 1")) == expected


def test_the_shards_of_a_target_are_added_up(migrate):
    spread = "CREATE TABLE everywhere AS events ENGINE = Distributed(default, default, events, id);"
    schema, options = TABLE + spread + FILL.replace("events", "everywhere"), "--replicas 2 --shards 2"
    backfill = SUMS.replace("events", "everywhere")
    assert causes(migrate(schema, TOTALS + backfilled(SUMS, backfill), options)) == RIGHT
    swapped = TOTALS + backfilled(SUMS, SWAPPED.replace("events", "everywhere"))
    assert causes(migrate(schema, swapped, options)) == finding("wrong-target", 3)


def test_an_assertion_on_the_target_overrules(migrate):
    options = "--replicas 1 --assert 'SELECT sum(amount) = 150 FROM totals'"
    assert causes(migrate(WITH_VIEW, f"INSERT INTO totals {SUMS}", options)) == RIGHT


# --- merges ---

REPLACING = EVENTS.replace("ReplicatedMergeTree ORDER BY id", "ReplicatedReplacingMergeTree ORDER BY (day, id)")


def rebuilt(key, condition="", then="EXCHANGE TABLES events AND stage; DROP TABLE stage"):
    stage = table("stage", COLUMNS, "ReplicatedReplacingMergeTree", key)
    return f"{stage} INSERT INTO stage SELECT * FROM events {condition}; {then}"


MERGED = finding("merged-rows", 2)
MERGES = {
    "new engine": (EVENTS, rebuilt("day"), MERGED),
    "narrower key": (REPLACING, rebuilt("day"), MERGED),
    "with a filter": (REPLACING, rebuilt("day", "WHERE id < 3"), MERGED),
    "new name": (REPLACING, rebuilt("day", then="DROP TABLE events"), MERGED),
    "unique key": (EVENTS, rebuilt("(day, id)"), RIGHT),
    "filtered rows": (EVENTS, rebuilt("(tag, id)", "WHERE id < 3"), RIGHT),
    "deleted rows": (REPLACING, "DELETE FROM events WHERE id = 1", RIGHT),
    "no row shows it": (REPLACING, rebuilt("id"), [(3, "merged-rows", 2)]),
}


@pytest.mark.parametrize("case", MERGES)
def test_distinct_rows_do_not_merge(migrate, case):
    schema, migration, expected = MERGES[case]
    assert causes(migrate(schema, migration, "--replicas 1")) == expected


ADD_TAG = "ALTER TABLE totals ADD COLUMN tag String"
BY_TAG = SUMS.replace("day", "day, tag")
MODIFY = ";ALTER TABLE mv MODIFY QUERY "
WITH_TAG = TOTALS.replace("day Date", "day Date, tag String")
DIMENSIONS = {
    "grouped": (WITH_VIEW, ADD_TAG + MODIFY + BY_TAG, 2),
    "added up": (WITH_VIEW, "ALTER TABLE totals ADD COLUMN id UInt64" + MODIFY + SUMS.replace("day", "day, id"), 2),
    "without GROUP BY": (WITH_VIEW, f"{ADD_TAG}{MODIFY} SELECT day, tag, amount, fee FROM events", 2),
    "new rollup": (EVENTS, WITH_TAG + view(BY_TAG.replace("BY day, tag", "BY ALL")), 2),
    "in the key": (WITH_VIEW, f"{ADD_TAG}, MODIFY ORDER BY (day, tag){MODIFY}{BY_TAG}", 0),
    "picked": (WITH_VIEW, ADD_TAG + MODIFY + SUMS.replace(" FROM", ", any(tag) AS tag FROM"), 0),
    "of the key": (WITH_VIEW, ADD_TAG + MODIFY + BY_TAG.replace("tag", "toString(day) AS tag", 1), 0),
    "as before": (TABLE + WITH_TAG + view(BY_TAG) + FILL, f"{MODIFY}{BY_TAG} HAVING amount > 0", 0),
}


@pytest.mark.parametrize("case", DIMENSIONS)
def test_a_new_dimension_of_a_rollup_is_in_its_key(migrate, case):
    schema, migration, blamed = DIMENSIONS[case]
    assert causes(migrate(schema, migration, "--replicas 1")) == ([(3, "merged-rows", blamed)] if blamed else RIGHT)


# --- the report, and other ways to run a migration ---


def test_the_report_has_the_rows_of_each_table(migrate):
    migration = (
        f"ALTER TABLE events DROP COLUMN tag, RENAME COLUMN fee TO charge; DROP TABLE names; {TOTALS}"
        + backfilled("SELECT day, amount FROM events", "SELECT day, amount, 0 FROM events WHERE id = 3")
    )
    changes = migrate(EVENTS + NAMED, migration, "--replicas 1")["changes"]
    assert [tuple(change.values()) for change in changes] == [
        ("default.events", 3, 3, True, ["tag"], 0, [], ""),
        ("default.names", 2, None, False, [], 0, [], ""),
        ("default.totals", None, 1, False, [], 1, [], ""),
    ]


REFRESHED = f"CREATE MATERIALIZED VIEW daily {ALL} REFRESH EVERY 1 DAY TO totals AS {SUMS};"
QUEUE = f"CREATE TABLE queue {ALL} {COLUMNS} ENGINE = Kafka('broker:9092', 'topic', 'group', 'JSONEachRow');"
CONSUMER = view("SELECT * FROM queue", "events", "consumer")
DICTIONARY = (
    f"CREATE OR REPLACE DICTIONARY known {ALL} (id UInt64, tag String) PRIMARY KEY id "
    "SOURCE(CLICKHOUSE(TABLE 'events')) LAYOUT(HASHED()) LIFETIME(60);"
)
RECENT = TABLE + "INSERT INTO events (id, day) VALUES (1, today());"
BY_DAY = table("stage", COLUMNS.replace("Date", "Date DEFAULT today()"), key="id PARTITION BY day")
ORDINARY = {
    "nothing to create": (EVENTS, TABLE.replace("TABLE", "TABLE IF NOT EXISTS")),
    "nothing to drop": ("", "DROP TABLE IF EXISTS events"),
    "grant": (EVENTS + "CREATE ROLE reader;", "GRANT SELECT ON events TO reader"),
    "truncate": (EVENTS, "TRUNCATE TABLE events"),
    "delete": (EVENTS, "ALTER TABLE events DELETE WHERE 1"),
    "mutation of a new table": ("", f"{NAMES} ALTER TABLE names UPDATE name = 'a' WHERE 1"),
    "recent rows": (RECENT, f"{BY_DAY} INSERT INTO stage SELECT * FROM events"),
    "any value": (EVENTS, TOTALS + backfilled(SUMS.replace("sum(fee)", "any(fee)"))),
    "new refreshable view": (EVENTS, TOTALS + REFRESHED),
    "refreshed on each server": (EVENTS, TOTALS.replace("Replicated", "") + REFRESHED),
    "changed refreshable view": (
        EVENTS + TOTALS + REFRESHED,
        f"DROP VIEW daily {ALL}; {REFRESHED.replace('1 DAY', '2 DAY')}",
    ),
    "new dictionary": (EVENTS, DICTIONARY),
    "changed dictionary": (
        EVENTS + DICTIONARY,
        DICTIONARY.replace("60", "90") + f"SYSTEM RELOAD DICTIONARY {ALL} known",
    ),
    "new consumer": (EVENTS, QUEUE + CONSUMER),
    "changed consumer": (
        EVENTS + QUEUE + CONSUMER,
        f"DROP VIEW consumer {ALL}; DROP TABLE queue {ALL};"
        f"ALTER TABLE events ADD COLUMN note String; {QUEUE}{CONSUMER}",
    ),
}


@pytest.mark.parametrize("case", ORDINARY)
def test_an_ordinary_migration_has_no_gap(migrate, case):
    assert causes(migrate(*ORDINARY[case])) == RIGHT


def test_a_copy_into_the_partition_of_today_is_still_a_gap(migrate):
    migration = f"{BY_DAY} INSERT INTO stage (id) SELECT id FROM events"
    assert causes(migrate(RECENT, migration)) == [(3, "clock-partition", 0)]


@pytest.mark.parametrize("name", ["cut_off", "modify_query", "swap", "view_then_backfill"])
def test_the_safe_examples_keep_the_rules(migrate, name):
    schema, migration = ((EXAMPLES / f"migrations/{each}.sql").read_text() for each in ("schema", name))
    assert causes(migrate(schema, migration)) == RIGHT


PROXIED = {
    "target": (OLD + EMPTY, COPY_BOTH, finding("doubled-target", 2)),
    "right target": (EVENTS, TOTALS + backfilled(SUMS), RIGHT),
    "insert": (WITH_VIEW, "DROP TABLE totals", finding("refused-insert", 1)),
    "merge": (REPLACING, rebuilt("day"), MERGED),
}


@pytest.mark.parametrize("case", PROXIED)
def test_a_proxy_checks_the_same_rules(migrate, case):
    *files, expected = PROXIED[case]
    schema, migration = (text.replace("Replicated", "").replace(ALL, "") for text in files)
    with ThrowawayCluster(1) as cluster:
        (url,) = cluster.urls.values()
        assert causes(migrate(schema, migration, f"--against {url} --replicas 1 --faults lost-request")) == expected


VERSIONS = """
sql("CREATE TABLE versions (n UInt8) ENGINE = MergeTree ORDER BY n")
sql({!r})
sql("INSERT INTO versions VALUES (1)")
"""
LOADER = """
sql("CREATE TABLE rejected (id UInt64) ENGINE = MergeTree ORDER BY id")
sql("INSERT INTO events (id) VALUES (7), (8)")
"""
COMMANDS = {
    "tool": (VERSIONS.format(NEW.format("", REPLICATED)), finding("local-ddl", 2)),
    "right tool": (VERSIONS.format(NEW.format(f" {ALL}", REPLICATED)), RIGHT),
    "backfill": (VERSIONS.format(f"INSERT INTO totals {SUMS}"), finding("doubled-target", 2)),
    "loader": (LOADER, RIGHT),
}


@pytest.mark.parametrize("case", COMMANDS)
def test_a_migration_tool_is_checked_and_a_loader_is_not(verify, case):
    program, expected = COMMANDS[case]
    report = json.loads(verify("--replicas 2", program, WITH_VIEW).stdout)
    assert causes(report) == expected
    assert bool(report["changes"]) == (case != "loader")
