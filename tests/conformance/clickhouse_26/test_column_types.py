"""On ClickHouse 26.11, `check` reports parts that keep an old column type, but not those of healthy tables."""

import json

import pytest

from benchmarks.processes import wait_until
from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.sources import source
from clickhouse_sim.inspector.sources.http_server import HttpServer
from clickhouse_sim.inspector.sources.sql import reports
from clickhouse_sim.inspector.sources.sql.source import SqlSource
from tests.support.chsim import Chsim
from tests.support.clickhouse_26 import inspector_url, inspector_user, replicas, require_reference

pytestmark = pytest.mark.slow

KIND = "column-not-converted"
# The old type, a value, and what follows MODIFY COLUMN. The parts keep the old type after most of these.
HEALTHY = [
    ("Enum8('a' = 1)", "'a'", "Enum8('a' = 1, 'it''s, (b' = 2)"),
    ("Enum8('a' = 1)", "'a'", "Enum8('z' = 1)"),
    ("Enum8('a' = 1)", "'a'", "Int8"),
    ("Array(Nullable(Enum8('a' = 1)))", "['a']", "Array(Nullable(Enum8('a' = 1, 'b' = 2)))"),
    ("DateTime", "1", "DateTime('Asia/Tokyo')"),
    ("DateTime64(3)", "1", "DateTime64(3, 'Asia/Tokyo')"),
    ("UInt32", "1", "DateTime"),
    ("Date", "1", "UInt16"),
    ("UInt8", "1", "Bool"),
    ("Decimal(12, 2)", "1", "Decimal(10, 2)"),
    ("String", "'a'", "Nullable(String)"),
    ("String", "'a'", "LowCardinality(String)"),
    ("String", "'1'", "UInt64"),
    ("UInt64", "1", "SimpleAggregateFunction(sum, UInt64)"),
    ("Array(Tuple(Float64, Float64))", "[(1, 1)]", "Ring"),
    ("Tuple(a UInt8)", "tuple(1)", "Tuple(b String, a UInt8) SETTINGS allow_metadata_only_named_tuple_alter = 1"),
    ("JSON", """'{"a": 1}'""", "JSON(a UInt32) SETTINGS enable_json_lazy_type_hints = 1"),
    ("Variant(String, UInt8)", "1", "Variant(Date, String, UInt8)"),
    ("AggregateFunction(quantile(0.5), UInt8)", "DEFAULT", "AggregateFunction(quantile(0.9), UInt8)"),
]


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    require_reference()
    with replicas(tmp_path_factory.mktemp("reference"), users=inspector_user()) as started:
        yield started


@pytest.fixture
def pair(servers):
    for server in servers:
        server.query("CREATE DATABASE db")
    yield servers
    for server in servers:
        server.query("DROP DATABASE db SYNC")


def create(pair, column_type, value, name="t", settings=""):
    engine = f"ReplicatedMergeTree('/clickhouse/{name}', '{{replica}}') ORDER BY k {settings}"
    for server in pair:
        server.query(f"CREATE TABLE db.{name} (k UInt8, s {column_type}) ENGINE = {engine}")
    pair[0].query(f"INSERT INTO db.{name} VALUES (1, {value})")
    pair[1].query(f"SYSTEM SYNC REPLICA db.{name}")


def diagnosis(pair, scope=""):
    return Diagnosis(SqlSource([HttpServer(inspector_url(pair[0]))], 5000).snapshot(scope))


def kinds(pair, scope=""):
    return [(each.severity, each.kind) for each in diagnosis(pair, scope).root_causes()]


def wait_for_none(pair, rows):
    wait_until(lambda: all(int(each.query(f"SELECT count() FROM {rows}")) == 0 for each in pair), f"no {rows}", 60)


def settle(pair):
    wait_for_none(pair, "system.mutations WHERE NOT is_done")
    wait_for_none(pair, "system.replication_queue")


def kill_conversion(pair, new_type="UInt64"):
    pair[0].query(f"ALTER TABLE db.t MODIFY COLUMN s {new_type} SETTINGS alter_sync = 0")
    failed = "SELECT count() FROM system.mutations WHERE latest_fail_reason != ''"
    wait_until(lambda: int(pair[0].query(failed)), "the mutation fails", 60)
    assert KIND not in [kind for _, kind in kinds(pair)]
    pair[0].query("KILL MUTATION WHERE database = 'db'")
    settle(pair)


def cure(pair, condition):
    (found,) = diagnosis(pair).root_causes()
    (choice,) = (each for each in found.alternatives if each.condition == condition)
    assert (found.steps, "rewrites the column" in found.risk) == ((), True)
    for step in choice.steps:
        pair[0].query(step.value)
    settle(pair)
    assert kinds(pair) == []
    return [server.query("SELECT s FROM db.t").strip() for server in pair]


@pytest.mark.parametrize(
    ("old", "value", "new"),
    [("String", "text", "UInt64"), ("LowCardinality(String)", "b", "Enum8('a' = 1)")],
)
def test_a_killed_conversion_is_reported_and_undone(pair, tmp_path, old, value, new):
    create(pair, old, f"'{value}'")
    kill_conversion(pair, new)
    done = Chsim(tmp_path / "none").run("check", "--clickhouse", inspector_url(pair[0]))
    found = json.loads(done.stdout)
    assert (done.returncode, found["kind"], found["replica"], found["also"][0]["replica"]) == (1, KIND, "r1", "r2")
    query = "SELECT count() FROM db.t WHERE NOT ignore(s)"
    assert query in found["remedy"]
    with pytest.raises(Exception, match="while reading from part"):
        pair[0].query(query)
    assert cure(pair, "If the query cannot convert a value") == [value] * 2


def test_healthy_alters_are_silent(pair):
    for number, (old, value, new) in enumerate(HEALTHY):
        create(pair, old, value, f"t{number}")
        pair[0].query(f"ALTER TABLE db.t{number} MODIFY COLUMN s {new}")
    settle(pair)
    found = diagnosis(pair)
    assert (found.findings(), found.unchecked()) == ([], [])


@pytest.mark.parametrize("change", ["MODIFY COLUMN s UInt64", "RENAME COLUMN s TO z", "DROP COLUMN s"])
def test_a_pending_mutation_is_silent(pair, change):
    create(pair, "String", "'1'")
    for server in pair:
        server.query("SYSTEM STOP MERGES db.t")
    pair[0].query(f"ALTER TABLE db.t {change} SETTINGS alter_sync = 0")
    wait_for_none(pair, "system.columns WHERE database = 'db' AND name = 's' AND type = 'String'")
    assert KIND not in [kind for _, kind in kinds(pair)]


@pytest.mark.parametrize(("alters", "expected"), [(1, []), (100, [("unknown", "table-busy")])])
def test_an_alter_between_the_znodes_and_the_parts_is_read_again(pair, monkeypatch, alters, expected):
    left = iter(range(alters))

    async def capture_and_alter(*arguments, **options):
        snapshot = await capture(*arguments, **options)
        if next(left, None) is not None:
            pair[0].query("ALTER TABLE db.t MODIFY COLUMN s String")
            settle(pair)
        return snapshot

    create(pair, "UInt64", "1")
    capture = source.capture
    monkeypatch.setattr(source, "capture", capture_and_alter)
    assert kinds(pair) == expected


def attach_after_alter(pair, old, settings=""):
    create(pair, old, "'1'", settings=settings)
    for change in ("DETACH PARTITION ALL", "MODIFY COLUMN s UInt64", "ATTACH PARTITION ALL"):
        pair[0].query(f"ALTER TABLE db.t {change} SETTINGS alter_sync = 2")
    settle(pair)


def test_an_attached_part_of_a_narrower_type_is_silent(pair):
    attach_after_alter(pair, "UInt8")
    assert kinds(pair) == []


@pytest.mark.parametrize("settings", ["", "SETTINGS min_bytes_for_wide_part = 0"])
def test_an_attached_part_whose_cast_can_fail_is_unknown(pair, settings):
    attach_after_alter(pair, "String", settings)
    assert kinds(pair) == [("unknown", KIND)]
    assert cure(pair, "If the query succeeds") == ["1"] * 2


def test_a_table_beyond_the_limit_is_named_and_can_be_checked_alone(pair, monkeypatch):
    create(pair, "String", "'text'")
    create(pair, "String", "'text'", "never_mutated")
    kill_conversion(pair)
    monkeypatch.setattr(reports, "MOST_PART_COLUMNS", 2)
    assert [(found.kind, found.table) for found in diagnosis(pair).root_causes()] == [
        (KIND, "db.t"),
        ("table-too-large", "db.never_mutated"),
    ]
    monkeypatch.setattr(reports, "MOST_PART_COLUMNS", 1)
    assert set(kinds(pair)) == {("unknown", "table-too-large")}
    assert kinds(pair, "db.t") == [("warning", KIND)]
