"""The state that the runs start from: the part of the history that is replayed, its rows, and its servers."""

import pytest

from clickhouse_sim.testing import ThrowawayCluster
from clickhouse_sim.verify.migration.names import connected
from clickhouse_sim.verify.migration.preparation import prepare
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.options.errors import BadOptions

TABLE = "CREATE TABLE {} (id UInt64, amount UInt64) ENGINE = MergeTree ORDER BY id"
EVENTS = TABLE.format("events")
ADD = "ALTER TABLE events ADD COLUMN IF NOT EXISTS note String"
VIEW = "CREATE MATERIALIZED VIEW mv TO copies AS SELECT * FROM events"


@pytest.fixture
def prepared(tmp_path):
    def prepared(*files, schema=None, **options):
        (folder := tmp_path / "db").mkdir(exist_ok=True)
        for number, text in enumerate(files, start=1):
            (folder / f"{number}_m.sql").write_text(text)
        if schema:
            (path := tmp_path / "schema.sql").write_text(schema)
            options["schema"] = path
        return prepare(folder, Options((), migration=folder, **options))

    return prepared


def rows_of(prepared):
    with ThrowawayCluster(1) as cluster:
        cluster.reset(schema=prepared.schema)
        return dict(cluster.sql("SELECT table, sum(rows) FROM system.parts WHERE active GROUP BY table"))


@pytest.mark.parametrize(
    ("statement", "is_needed"),
    [
        (VIEW, True),
        ("ALTER TABLE mv MODIFY QUERY SELECT id FROM other JOIN events USING id", True),
        ("CREATE TABLE d (id UInt64) ENGINE = Distributed(default, currentDatabase(), events, id)", True),
        ("CREATE DICTIONARY d (id UInt64) PRIMARY KEY id SOURCE(CLICKHOUSE(TABLE events)) LAYOUT(FLAT())", True),
        ("RENAME TABLE old TO events", True),
        ("CREATE TABLE d (id UInt64) ENGINE = Distributed(default, currentDatabase(), other, events)", False),
        ("CREATE TABLE other (events UInt64 COMMENT 'events') ENGINE = MergeTree ORDER BY events", False),
        ("CREATE VIEW report AS SELECT * FROM events", False),
        ("CREATE TABLE other AS events", False),
    ],
)
def test_only_what_passes_rows_to_or_from_a_table_is_connected_to_it(statement, is_needed):
    assert connected([statement], [ADD]) == ([0] if is_needed else [])


def test_connections_are_followed_to_their_end():
    earlier = [TABLE.format("copies"), TABLE.format("lookup"), TABLE.format("other"), EVENTS]
    earlier += [f"{VIEW} WHERE joinGet('db.lookup', 'amount', id)"]
    assert connected(earlier, [ADD]) == [0, 1, 3, 4]
    assert connected(earlier, ["INSERT INTO events SELECT * FROM merge('^o')"]) == [0, 1, 2, 3, 4]


def test_a_changed_view_needs_its_tables_but_not_their_other_views():
    view = "CREATE MATERIALIZED VIEW {0}_to_{1} TO {1} AS SELECT * FROM {0}"
    pairs = [
        ("events", "copies"),
        ("events", "other"),
        ("copies", "totals"),
        ("imports", "copies"),
        ("raw", "events"),
    ]
    assert connected([view.format(*pair) for pair in pairs], ["DROP VIEW events_to_copies"]) == [0, 2, 3, 4]


def test_the_runs_have_the_connected_tables_with_rows(prepared):
    history = [EVENTS, TABLE.format("copies"), TABLE.format("gone"), VIEW.replace("mv TO copies", "old TO gone")]
    rows = rows_of(prepared(";".join(history), f"DROP VIEW old; {VIEW}; {TABLE.format('other')}", ADD))
    assert rows.keys() == {"events", "copies"}
    assert rows["events"] == rows["copies"] > 1


@pytest.mark.parametrize(
    "between",
    [
        "",
        "ALTER TABLE events ADD COLUMN IF NOT EXISTS a UInt8",
        "ALTER TABLE events MATERIALIZE COLUMN a; ALTER TABLE events COMMENT COLUMN id ''",
        "CREATE TABLE other AS events; DROP TABLE events; RENAME TABLE other TO events",
        f"CREATE DATABASE d; USE d; {EVENTS}; ALTER TABLE events ADD COLUMN c UInt8; USE default",
    ],
)
def test_joined_alters_give_the_same_table(prepared, between):
    first, last = (f"ALTER TABLE events ADD COLUMN {name} UInt8 DEFAULT 1 AFTER id" for name in "ab")
    found = prepared(EVENTS, first, between, last, ADD)
    assert "default.events (`id` UInt64, `b` UInt8 DEFAULT 1, `a` UInt8 DEFAULT 1, `amount` UInt64)" in found.schema
    assert not found.gaps


def test_given_rows_stay_and_the_target_of_a_copy_stays_empty(prepared):
    schema = f"{EVENTS}; INSERT INTO events VALUES (1, 2)"
    copy = "INSERT INTO copies (id, amount) SELECT id, amount FROM events"
    assert rows_of(prepared(f"{ADD}; {TABLE.format('copies')}", copy, schema=schema)) == {"events": 1}


MANY = f"INSERT INTO events VALUES {', '.join(f'({n}, 1)' for n in range(300))}"
WITH_VIEW = f"{EVENTS}; {TABLE.format('copies')}; {VIEW}"


@pytest.mark.parametrize(
    ("history", "schema", "rows"),
    [
        (EVENTS, MANY, {"events": 300}),
        (f"{EVENTS}; {MANY}", None, {"events": 300}),
        (ADD, f"{EVENTS}; INSERT INTO events SELECT number, 1 FROM numbers(300)", {"events": 300}),
        (WITH_VIEW, f"{MANY}; INSERT INTO copies VALUES (7, 7)", {"events": 300, "copies": 301}),
    ],
    ids=["schema", "history", "select", "target"],
)
def test_all_given_rows_enter_the_runs(prepared, history, schema, rows):
    assert rows_of(prepared(history, ADD, schema=schema)) == rows


def test_the_schema_may_have_rows_for_a_table_of_the_history(prepared):
    assert rows_of(prepared(EVENTS, ADD, schema="INSERT INTO events VALUES (1, 2)")) == {"events": 1}
    with pytest.raises(BadOptions, match=r"schema\.sql:1: .*UNKNOWN_TABLE"):
        prepared(EVENTS, "TRUNCATE TABLE evnts", schema="INSERT INTO evnts VALUES (1, 2)")


@pytest.mark.parametrize(
    "new",
    [
        "ALTER TABLE events UPDATE id = id WHERE amount = 4711",
        "DELETE FROM events WHERE amount = 4711",
        "INSERT INTO events SELECT id + 1, 0 FROM events WHERE amount = 4711",
        "CREATE MATERIALIZED VIEW mv ENGINE = Memory AS SELECT id FROM default.events WHERE amount = 4711",
    ],
)
def test_a_row_meets_the_condition_of_a_new_statement(prepared, new):
    assert "4711" in prepared(EVENTS, new).schema


@pytest.mark.parametrize("has_history", [False, True])
@pytest.mark.parametrize(
    "rows",
    [
        "INSERT INTO events FORMAT CSV\n1,a\n",
        "INSERT INTO events VALUES (1, '\\xff\\0;')",
        f"{TABLE.format('other')}; SYSTEM STOP MERGES other; INSERT INTO events SELECT 1, 'a'",
    ],
    ids=["csv", "binary", "system"],
)
def test_a_schema_keeps_its_rows_in_any_form(prepared, rows, has_history):
    schema = f"{TABLE.format('copies')}; {EVENTS.replace('amount UInt64', 'name String')}; {rows}"
    files = [ADD] * has_history + [f"{ADD}; TRUNCATE TABLE copies"]
    assert rows_of(prepared(*files, schema=schema)).items() >= {"events": 1, "copies": 3}.items()


def test_a_stated_result_gets_no_further_rows(prepared):
    schema = f"{EVENTS}; {TABLE.format('copies')}; INSERT INTO events VALUES (1, 2)"
    assert rows_of(prepared(VIEW, schema=schema)).keys() == {"events", "copies"}
    assert rows_of(prepared(VIEW, schema=schema, assertions=("SELECT 1",))) == {"events": 1}


def test_one_error_lists_all_variables_and_macros(prepared):
    table = "CREATE TABLE events ON CLUSTER {{c}} (id UInt8) ENGINE = ${R}MergeTree('/{zone}/{shard}', '{replica}')"
    with pytest.raises(BadOptions, match=r"Add --var c=VALUE --var R=VALUE --var DB=VALUE --macro zone=VALUE$"):
        prepared(f"{table} ORDER BY id", "CREATE DATABASE ${DB}", ADD)


@pytest.mark.parametrize(
    ("failing", "new", "is_gap"),
    [
        ("ALTER TABLE events DROP COLUMN absent", ADD, True),
        ("ALTER TABLE events DROP COLUMN absent", TABLE.format("other"), False),
        (f"ALTER TABLE events DROP COLUMN absent; DROP TABLE events; {EVENTS}", ADD, False),
        ("CREATE MATERIALIZED VIEW mv TO events AS SELECT * FROM absent", ADD, True),
        ("CREATE ROW POLICY own ON events USING id = 1 TO ALL", "INSERT INTO events SELECT * FROM events", True),
        ("CREATE ROW POLICY own ON events USING id = 1 TO ALL", ADD, False),
        ("ALTER TABLE events UPDATE amount = absent WHERE 1", ADD, False),
    ],
)
def test_a_failure_in_the_history_is_a_gap_where_it_matters(prepared, failing, new, is_gap):
    found = [(location[-9:], cause.kind) for location, cause in prepared(EVENTS, f"\n{failing}", new).gaps]
    assert found == ([("2_m.sql:2", "history-failed")] if is_gap else [])


REPLICATED = EVENTS.replace("MergeTree", "ReplicatedMergeTree('/events', '{replica}')")


@pytest.mark.parametrize(
    ("files", "options", "replicas"),
    [
        ([EVENTS, ADD], {}, 1),
        ([EVENTS, f"{ADD} COMMENT 'not ON CLUSTER or Replicated'"], {}, 1),
        ([REPLICATED, ADD], {}, 1),
        ([REPLICATED], {}, None),
        ([TABLE.format("other ON CLUSTER default"), EVENTS], {}, None),
        ([EVENTS, ADD], {"deployment": "cloud"}, None),
        ([EVENTS, ADD], {"replicas": 2}, 2),
    ],
)
def test_files_for_one_server_get_one(prepared, files, options, replicas):
    found = prepared(*files, **options)
    assert (found.options.replicas, found.summary.assumes_one_server) == (replicas, replicas == 1)


def test_only_the_history_shows_that_a_cluster_exists(prepared):
    new = f"{TABLE.format('a ON CLUSTER main')}; {TABLE.format('b ON CLUSTER mian')}"
    assert prepared(TABLE.format("other ON CLUSTER main"), new).options.clusters == ("main",)


@pytest.mark.parametrize("first", ["SELECT 1", "CREATE DATABASE shop"])
def test_the_history_runs_in_the_runners_database(prepared, first):
    assert "CREATE TABLE shop.events" in prepared(first, EVENTS, ADD, database="shop").schema
