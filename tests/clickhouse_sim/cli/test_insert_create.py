"""`chsim insert --create` against servers in this process."""

import json

import pytest

from clickhouse_sim.sql.session.context import Context
from clickhouse_sim.sql.statements.create.inferred_table import InferredTable, usual_path
from clickhouse_sim.sql.statements.parse import parse_script
from replica.schema import Column, TableSchema, parse_type

ROWS = "id,code\n1,007\n2,12\n"


def create(cluster, *options, table="events", rows=ROWS):
    return cluster.chsim("insert", "--create", table, "-", "--input-format", "csv", *options, stdin=rows)


def test_creates_the_table_everywhere_and_deduplicates_a_repeat(served_cluster):
    first, second = create(served_cluster), create(served_cluster)
    assert (
        "CREATE TABLE events (id Int64, code String)\n"
        "ENGINE = ReplicatedMergeTree('/clickhouse/tables/events', '{replica}') ORDER BY tuple()\n"
    ) in first.stderr
    assert "already exists" in second.stderr
    assert [json.loads(result.stdout)["status"] for result in (first, second)] == ["stored", "duplicate"]
    assert served_cluster.tables("r2") == ["events"]
    assert served_cluster.records("sql", "SELECT code FROM events") == [{"code": "007"}, {"code": "12"}]


@pytest.mark.parametrize(
    ("rows", "options", "message"),
    [
        (ROWS + "3,4,5\n", ["--block-rows=1"], "Row 3 has 3 fields"),
        (ROWS + ",x\n", ["--order-by=id"], "id has missing values"),
        (ROWS, ["--order-by=idd"], "--order-by 'idd'"),
        (ROWS, ["--order-by=intDiv(1, id - 2)"], "by zero"),
        (ROWS, ["--partition-by=id", "--setting=max_partitions_per_insert_block=1"], "Too many partitions"),
    ],
)
def test_a_refusal_leaves_no_table(served_cluster, rows, options, message):
    result = create(served_cluster, *options, rows=rows)
    assert result.exit_code == 1
    assert message in result.stderr
    assert served_cluster.tables("r1") == served_cluster.tables("r2") == []


@pytest.mark.parametrize(
    ("value", "conversion"),
    [("2024-01-05T10:00:00-05:00", "parseDateTimeBestEffort"), ("1704448800000", "fromUnixTimestamp64Milli")],
)
def test_the_suggested_conversion_makes_a_partition_key(served_cluster, value, conversion):
    rows = f"id,ts\n1,{value}\n"
    assert conversion in create(served_cluster, "--partition-by=toYYYYMM(ts)", rows=rows).stderr
    block = json.loads(create(served_cluster, f"--partition-by=toYYYYMM({conversion}(ts))", rows=rows).stdout)
    assert block["parts"][0]["part_name"] == "202401_0_0_0"


def test_the_summary_counts_the_duplicate_rows_of_a_stored_block(served_cluster):
    create(served_cluster, "--partition-by=id", rows="id\n" + "\n".join("123456"))
    served_cluster.records("sql", "ALTER TABLE events DROP PARTITION 1")
    result = create(served_cluster, "--format=pretty", rows="id\n" + "\n".join("123456"))
    assert "6 rows in 1 block (1 stored; the stored ones without 5 duplicate rows)" in result.stderr
    assert max(map(len, result.stdout.splitlines())) <= 100


def test_a_hint_to_read_the_file_differently_works_when_followed(served_cluster):
    rows, drop = "id,score\n1,5\n2,NA\n", "DROP TABLE default.events SYNC"
    assert drop in create(served_cluster, rows=rows).stderr
    served_cluster.records("sql", drop)
    assert drop not in create(served_cluster, "--null=NA", rows=rows).stderr
    assert served_cluster.records("sql", "SELECT score FROM events") == [{"score": 5}, {"score": None}]


def test_errors_name_the_option(served_cluster):
    insert = ("insert", "events", "-", "--input-format=csv")
    for options, exit_code in (([], 1), (["--order-by=id"], 2)):
        result = served_cluster.chsim(*insert, *options, stdin=ROWS)
        assert result.exit_code == exit_code
        assert "add --create" in result.stderr


@pytest.mark.slow
def test_a_renamed_table_keeps_its_path_to_itself(served_cluster):
    create(served_cluster)
    served_cluster.records("sql", "RENAME TABLE events TO old")
    result = create(served_cluster)
    assert "'/clickhouse/tables/events_2'" in result.stderr
    assert json.loads(result.stdout)["status"] == "stored"


@pytest.mark.parametrize("unreached", ["r1", "r2"])
def test_a_repeat_creates_the_table_on_the_remaining_replicas(served_cluster, unreached):
    create(served_cluster, "--order-by=id")
    served_cluster.records("sql", "DROP TABLE events SYNC", "--replica", unreached)
    result = create(served_cluster, "--order-by=id")
    assert f"creating it on {unreached}" in result.stderr
    assert json.loads(result.stdout)["status"] == "duplicate"
    for replica in ("r1", "r2"):
        served_cluster.records("sql", "SYSTEM SYNC REPLICA events", "--replica", replica)
        assert served_cluster.records("sql", "SELECT count() AS n FROM events", "--replica", replica) == [{"n": 2}]


@pytest.mark.parametrize("keys", [(), ("id",), ("(id, `a b`)", "toYYYYMM(at)")])
def test_the_printed_statement_is_the_one_that_runs(keys):
    types = {"id": "Int64", "a b": "String", "at": "DateTime64(3, 'UTC')", "t": "Tuple(`x y` Array(Nullable(Bool)))"}
    table = InferredTable("shop", "t", TableSchema(tuple(Column(n, parse_type(t)) for n, t in types.items())), *keys)
    [parsed] = parse_script(table.statement("default", "/a/{shard}"), Context())
    assert list(parsed.steps) == [table.definition("/a/{shard}")]


@pytest.mark.slow
def test_a_table_on_another_replica_gets_no_unrelated_namesake(served_cluster):
    served_cluster.records("sql", "CREATE TABLE plain (id Int8) ENGINE = MergeTree ORDER BY id", "--replica", "r2")
    assert "exists on r2, but not on r1" in create(served_cluster, table="plain").stderr
    create(served_cluster)
    served_cluster.records("sql", "DROP TABLE events SYNC", "--replica", "r1")
    served_cluster.bury("r2")
    assert "belongs to a table on r2" in create(served_cluster).stderr
    assert served_cluster.tables("r1") == []
    assert "other was not created on r2" in create(served_cluster, table="other").stderr


@pytest.mark.parametrize(
    ("database", "table", "shards", "path"),
    [
        ("shop", "t", ["01"], "shop.t"),
        ("default", "a/{b}", ["01"], "a%2F%7Bb%7D"),
        ("default", "01", ["01"], "default.01"),
        ("default", "t", ["01", "02"], "{shard}/t"),
    ],
)
def test_paths(database, table, shards, path):
    assert usual_path(database, table, set(shards)) == f"/clickhouse/tables/{path}"


def test_a_wide_statement_is_quoted_and_wrapped():
    names = ["index", "a`b", *(f"column {number}" for number in range(20))]
    schema = TableSchema(tuple(Column(name, parse_type("Int64")) for name in names))
    statement = InferredTable("shop", "my t", schema).statement("default")
    assert statement.startswith("CREATE TABLE shop.`my t` (`index` Int64, `a\\`b` Int64, `column 0` Int64,")
    assert max(map(len, statement.splitlines())) <= 100


def test_a_file_may_have_more_partitions_than_a_statement(served_cluster):
    rows = "id\n" + "\n".join(map(str, range(101)))
    assert create(served_cluster, "--partition-by=id", rows=rows).exit_code == 0
    assert "more than 100" in served_cluster.chsim("sql", "INSERT INTO events SELECT * FROM numbers(101)").stderr


def test_a_dropped_table_can_be_created_again_at_once(served_cluster):
    create(served_cluster)
    served_cluster.records("sql", "DROP TABLE events")
    result = create(served_cluster)
    assert result.exit_code == 0, result.stderr
    assert served_cluster.records("sql", "SELECT count() AS n FROM events") == [{"n": 2}]
