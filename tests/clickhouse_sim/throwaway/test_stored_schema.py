"""A cluster that starts from a stored schema behaves as one that has executed it."""

import uuid

import pytest

from clickhouse_sim.sql.session.context import Context
from clickhouse_sim.sql.statements.parse import parse_script
from clickhouse_sim.testing.pytest_plugin import chsim_cluster  # noqa: F401  # also without an installed entry point
from clickhouse_sim.throwaway.stored_schema import storable
from replica.api.commands import Definition
from replica.api.errors import BadArguments, ClickHouseError
from replica.server.service.server import Server
from tests.support.cli_cluster import CliCluster

TABLE = "CREATE TABLE {} (id UInt64) ENGINE = ReplicatedMergeTree ORDER BY id;"
SCHEMA = """
CREATE DATABASE app; USE app;
CREATE FUNCTION twice AS (x) -> 2 * x;
CREATE TABLE a ON CLUSTER default (id UInt64) ENGINE = ReplicatedMergeTree('/t/a', '{replica}') ORDER BY id;
ALTER TABLE a ADD COLUMN note String DEFAULT 'n';
ALTER TABLE a UPDATE note = 'm' WHERE 1 SETTINGS mutations_sync = 2;
CREATE TABLE b (id UInt64) ENGINE = ReplicatedMergeTree ORDER BY id;
CREATE TABLE old (id UInt64) ENGINE = ReplicatedMergeTree ORDER BY id;
RENAME TABLE old TO idle;
CREATE TABLE twin (id UInt64) ENGINE = ReplicatedMergeTree ORDER BY id;
CREATE MATERIALIZED VIEW to_b TO b AS SELECT twice(id) AS id FROM a;
CREATE MATERIALIZED VIEW own ENGINE = ReplicatedMergeTree ORDER BY id AS SELECT id + 1 AS id FROM b;
CREATE TABLE spread (id UInt64) ENGINE = Distributed(default, app, a, id);
"""
FILL = "INSERT INTO b SETTINGS insert_quorum = 3 VALUES (1)"
COUNTS = "SELECT " + ", ".join(f"(SELECT sum(id) FROM {each})" for each in ("a", "b", "own", "idle", "twin"))


@pytest.fixture
def schema(tmp_path):
    def schema(text):
        path = tmp_path / f"{uuid.uuid4()}.sql"
        path.write_text(text)
        return path

    return schema


def started(cluster):
    tables = (each for host in cluster.replicas.running.values() for each in host.server.started_replicas())
    return sorted(each.state.name.partition("_")[0] for each in tables)


def outcome(cluster, statements):
    try:
        rows = cluster.sql(f"USE app; {statements}", "r1" if "CLUSTER" in statements else None)
    except ClickHouseError as error:
        rows = error.name
    cluster.wait_until_synced()
    return rows, cluster.sql(f"USE app; {COUNTS}", "r3")


@pytest.mark.sample(3)
@pytest.mark.slow
@pytest.mark.parametrize(
    "statements",
    [
        "INSERT INTO a (id) VALUES (1)",
        "INSERT INTO spread VALUES (1)",
        "INSERT INTO a (id) SETTINGS async_insert = 1, wait_for_async_insert = 0 VALUES (1)",
        "SELECT count() FROM idle SETTINGS select_sequential_consistency = 1",
        "SELECT count(), sum(is_readonly), sum(active_replicas) FROM system.replicas",
        "SELECT table, mutation_id, is_done FROM system.mutations",
        "SELECT name FROM system.zookeeper WHERE path = '/t/a/replicas/r2' ORDER BY name",
        "SELECT name, engine, total_rows FROM system.tables WHERE database = 'app' AND name < '.' OR name = 'a'",
        "ALTER TABLE idle ADD COLUMN x UInt8 SETTINGS alter_sync = 2; SELECT x FROM idle",
        "ALTER TABLE idle ON CLUSTER default DELETE WHERE 1 SETTINGS mutations_sync = 2",
        "TRUNCATE TABLE idle ON CLUSTER default",
        f"{FILL}; ALTER TABLE b MOVE PARTITION tuple() TO TABLE idle",
        f"{FILL}; ALTER TABLE idle ATTACH PARTITION tuple() FROM b",
        f"{FILL}; EXCHANGE TABLES b AND idle",
        "RENAME TABLE idle TO x, twin TO idle, x TO twin; INSERT INTO twin VALUES (5)",
        "CREATE MATERIALIZED VIEW late TO idle AS SELECT id FROM twin; INSERT INTO twin VALUES (5)",
        "CREATE TABLE c AS a ENGINE = ReplicatedMergeTree('/t/a', 'x{replica}') ORDER BY id; "
        "INSERT INTO c (id) VALUES (3)",
        "DROP TABLE idle SYNC; CREATE TABLE idle AS twin; INSERT INTO idle VALUES (5)",
        "DETACH TABLE idle; ATTACH TABLE idle; SYSTEM RESTART REPLICA twin; INSERT INTO idle VALUES (5)",
        "OPTIMIZE TABLE idle FINAL; SYSTEM SYNC REPLICA twin; SYSTEM DROP REPLICA 'r2' FROM TABLE a",
    ],
)
def test_a_statement_has_the_same_effect_as_after_executing_the_schema(statements, schema):
    with CliCluster() as executed, CliCluster(schema=schema(SCHEMA)) as restored:
        executed.sql(SCHEMA)
        executed.wait_until_synced()
        assert started(restored) == []
        assert outcome(restored, statements) == outcome(executed, statements)


@pytest.mark.slow
def test_only_the_tables_that_an_insert_reaches_start_even_after_a_crash(schema):
    with CliCluster(schema=schema(SCHEMA)) as cluster:
        cluster.kill("r2")
        cluster.sql("INSERT INTO app.b VALUES (1)")
        cluster.start("r2")
        cluster.wait_until_synced()
        assert cluster.sql(f"USE app; {COUNTS}", "r2") == [(0, 1, 2, 0, 0)]
        assert started(cluster) == [".inner"] * 3 + ["b"] * 3
        cluster.reset()
        assert (cluster.sql(f"USE app; {COUNTS}"), started(cluster)) == ([(0, 0, 0, 0, 0)], [])


def test_the_leading_definitions_run_once_and_the_rest_every_time(schema, monkeypatch):
    created, execute = [], Server.execute

    def noting(server, command):
        created.extend([command.table] if isinstance(command, Definition) else [])
        return execute(server, command)

    monkeypatch.setattr(Server, "execute", noting)
    database = f"d{uuid.uuid4().hex}"
    files = [
        schema(f"CREATE DATABASE {database}; USE {database}; {TABLE.format('a')} -- no semicolon follows"),
        schema("CREATE TABLE m (id UUID) ENGINE = Memory; INSERT INTO m SELECT generateUUIDv4()"),
        schema(f"{TABLE.format('b')} SYSTEM STOP FETCHES b; INSERT INTO a VALUES (1)"),
    ]
    seen = set()
    for _ in range(2):
        with CliCluster(2, schema=files) as cluster:
            seen.update(cluster.sql(f"SELECT id FROM {database}.m"))
            assert cluster.sql(f"SELECT id FROM {database}.a", "r2") == [(1,)]
    assert (created, len(seen)) == ([*"aamm", *"bbbb"], 2)


@pytest.mark.parametrize(
    ("text", "query", "rows"),
    [
        ("CREATE TABLE m ENGINE = Memory AS SELECT 7 AS id", "SELECT id FROM m", [(7,)]),
        (f"{TABLE.format('a')} DETACH TABLE a", "SELECT count() FROM system.tables WHERE name = 'a'", [(0,)]),
        (
            f"{TABLE.format('a')} CREATE DICTIONARY d (id UInt64, v UInt8) PRIMARY KEY id LAYOUT(FLAT()) LIFETIME(0) "
            "SOURCE(CLICKHOUSE(QUERY 'SELECT id, 1 FROM default.a')); "
            "CREATE VIEW v AS SELECT dictGet('default.d', 'v', toUInt64(1)) AS x",
            "SELECT toString(status) FROM system.dictionaries",
            [("LOADED",)],
        ),
    ],
)
def test_state_that_a_restart_would_lose_is_not_stored(text, query, rows, schema):
    with CliCluster(1, schema=schema(text)) as cluster:
        assert cluster.sql(query) == rows


def test_other_macros_get_their_own_copy(schema):
    path = schema("CREATE TABLE a (id UInt64) ENGINE = ReplicatedMergeTree('/{site}', '{replica}') ORDER BY id")
    for site in ("eu", "us"):
        with CliCluster(1, schema=path, macros={"site": site}) as cluster:
            assert cluster.sql("SELECT zookeeper_path, is_readonly FROM system.replicas") == [(f"/{site}", 0)]


def test_a_bad_schema_is_reported_every_time(schema, tmp_path):
    with pytest.raises(BadArguments, match=r"Cannot read the schema .*missing\.sql"):
        CliCluster(schema=tmp_path / "missing.sql")
    path = schema(TABLE.format("a") * 2)
    for _ in range(2):
        with pytest.raises(ClickHouseError, match="already exists"):
            CliCluster(schema=path)


@pytest.mark.chsim(schema="examples/schema.sql")
@pytest.mark.parametrize("attempt", [1, 2])
def test_the_fixture_gives_each_test_the_schema_without_rows(chsim_cluster, attempt):  # noqa: F811
    chsim_cluster.sql(f"INSERT INTO events (id) VALUES ({attempt})")
    assert chsim_cluster.sql("SELECT id FROM events") == [(attempt,)]


@pytest.mark.parametrize("storage", ["TO b", "ENGINE = Memory"])
def test_renaming_the_source_of_a_view_is_not_stored(storage):
    """A restart would link the view to its source again."""
    script = f"""
        CREATE MATERIALIZED VIEW v {storage} AS SELECT id FROM a;
        RENAME TABLE c TO d; EXCHANGE TABLES a AND d; RENAME TABLE d TO e, a TO old; DROP TABLE old
    """
    assert len(storable(parse_script(script, Context()))) == 3


@pytest.mark.parametrize("cluster_clause", ["", "ON CLUSTER default"])
def test_a_schema_loads_as_stored_tables_do_and_a_test_gets_clickhouse_refusals(schema, cluster_clause):
    engine = "ENGINE = ReplicatedAggregatingMergeTree('/t/m', '{replica}') ORDER BY id"
    create = f"CREATE TABLE m {cluster_clause} (id UInt64, code LowCardinality(UInt8)) {engine};"
    alter = f"ALTER TABLE m {cluster_clause} ADD COLUMN wide FixedString(300);"
    with CliCluster(2, schema=schema(f"{create} DROP TABLE m {cluster_clause}; {create} {alter}")) as cluster:
        assert cluster.sql("SELECT count() FROM system.columns WHERE table = 'm'", "r2") == [(3,)]
        for statement in (create.replace("TABLE m", "TABLE n"), alter.replace("wide", "wider")):
            with pytest.raises(ClickHouseError, match="allow_suspicious_"):
                cluster.sql(statement)


@pytest.mark.parametrize(
    ("engine", "is_copied"),
    [("ReplicatedMergeTree ORDER BY id", True), ("MergeTree ORDER BY id", True), ("Memory", False)],
)
def test_rows_are_copied_on_request_unless_a_restart_would_lose_them(engine, is_copied):
    text = f"""
        CREATE TABLE a (id UUID) ENGINE = {engine}; {TABLE.format("idle")}
        INSERT INTO a SELECT generateUUIDv4(); ALTER TABLE a ADD COLUMN n UInt8 DEFAULT 7
    """
    seen = []
    with CliCluster(2) as cluster:
        for copies_rows in (True, True, False):
            cluster.reset(schema=text, copies_rows=copies_rows)
            cluster.wait_until_synced()
            seen += cluster.sql("INSERT INTO idle VALUES (1); SELECT a.id, n FROM a, idle")
    assert [n for _, n in seen] == [7, 7, 7]
    assert (seen[0] == seen[1], seen[1] == seen[2]) == (is_copied, False)
