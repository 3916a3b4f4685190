"""Definitions, names and clusters on which servers disagree. support/incidents/cases/misnamed.py executes cures."""

import re
from datetime import UTC, datetime
from itertools import permutations

import pytest

from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.sources.snapshot import Snapshot
from clickhouse_sim.inspector.sources.snapshot_file import load
from clickhouse_sim.inspector.sources.system_tables import server_report
from tests.support.inspected import NOW, OLD, Tree, chsim
from tests.support.paths import ROOT
from tests.support.znode_trees import Log, live

CASES = ROOT / "tests/data/inspector/incidents"
COLUMNS = "`k` UInt64, `v` String"
TOGETHER, APART = (1, 1), (1, 2)


def table(columns=COLUMNS, engine="MergeTree ORDER BY k", name="t", age=OLD, **row):
    return {
        "database": "db",
        "name": name,
        "engine": re.match(r"\w+", engine)[0],
        "create_table_query": f"CREATE TABLE db.{name} ({columns}) ENGINE = {engine}",
        "metadata_modification_time": str(datetime.fromtimestamp(NOW - age, UTC)),
        **row,
    }


def replicated(columns=COLUMNS, path="/tables/01/t", **options):
    return table(columns, f"ReplicatedMergeTree('{path}', '{{replica}}') ORDER BY k", **options)


def distributed(columns=COLUMNS, arguments="'c', 'db', 't', k", name="d", **options):
    return table(columns, f"Distributed({arguments})", name, **options)


def view(text="TO db.t (`k` UInt64) AS SELECT k FROM db.u"):
    return table(name="v", engine="MaterializedView", create_table_query=f"CREATE MATERIALIZED VIEW db.v {text}")


def diagnosed(*servers, shards=APART, flag=1, trees=(), scope="", has_cluster=True):
    """Each of `servers` has the rows of system.tables of r1, r2 and so on."""
    snapshot = live(*trees) if trees else Snapshot(NOW)
    names = [f"r{number}" for number in range(1, len(servers) + 1)]
    snapshot.scope, snapshot.servers = scope, []
    for name, tables in zip(names, servers, strict=True):
        paths = [(row, re.search(r"ReplicatedMergeTree\('(.*?)'", row["create_table_query"])) for row in tables]
        replicas = [
            {"database": "db", "table": row["name"], "zookeeper_path": path[1], "replica_name": name}
            for row, path in paths
            if path and row["engine"] == "ReplicatedMergeTree"
        ]
        clusters = [
            {"cluster": "c", "shard_num": shard, "host_name": host, "is_local": host == name}
            | {"internal_replication": flag}
            for shard, host in zip(shards, names, strict=True)
            if has_cluster
        ]
        parts = [{**row, "name": "all_0_0_0", "rows": 1, "active": 1, "modification_time": "0"} for row in replicas]
        rows = {"replicas": replicas, "tables": tables, "clusters": clusters, "parts": parts}
        snapshot.servers.append(server_report(name, rows | {"distribution_queue": []}))
    return Diagnosis(snapshot)


def findings(diagnosis):
    return [found for found in diagnosis.root_causes() if found.kind != "no-tables"]


def kinds(*servers, **options):
    return [found.kind for found in findings(diagnosed(*servers, **options))]


@pytest.mark.parametrize("shards", [TOGETHER, APART])
@pytest.mark.parametrize(
    ("usual", "odd", "expected"),
    [
        (table(), table("`k` UInt64"), "On r2, the column v is missing (String on r1)."),
        (table(), table("`k` UInt32, `v` String"), "the column k is UInt32 (UInt64 on r1)"),
        (table(), table("`v` String, `k` UInt64"), "another order"),
        (table("`e` Enum8('a, (' = 1)"), table("`e` Enum8('a,(' = 1)"), "the column e is"),
        (
            table("`y` UInt64, `p` Array(UInt64) DEFAULT [1, y + 1]"),
            table("`y` UInt8, `p` Array(UInt64) DEFAULT [1, y + 1]"),
            "the column y is UInt8 (UInt64 on r1)",
        ),
        (table("`p` Array(Int8) DEFAULT [1, 2]"), table("`p` Array(Int8) DEFAULT [1, 3]"), "DEFAULT [1, 3]"),
        (table("`a b` UInt8 DEFAULT COMMENT + 1"), table("`a b` UInt8 DEFAULT COMMENT + 2"), "the column a b is"),
        (table("`d` Date CODEC(LZ4) TTL d"), table("`d` Date CODEC(LZ4)"), "is Date (Date TTL d on r1)"),
        (table(), table(engine="MergeTree ORDER BY SETTINGS"), "ORDER BY is SETTINGS (k on r1)"),
        (table(), table(engine="MergeTree ORDER BY f('k"), "ORDER BY is f("),
        (table(), table(f"{COLUMNS} DEFAULT toString(k)"), "String DEFAULT toString(k)"),
        (table(), table(f"{COLUMNS}, INDEX i v TYPE set(0) GRANULARITY 1"), "the index i is v TYPE set(0)"),
        (table(), table(engine="MergeTree ORDER BY (k, v)"), "ORDER BY is (k, v) (k on r1)"),
        (table(), table(engine="MergeTree PARTITION BY v ORDER BY k"), "PARTITION BY is v (missing on r1)"),
        (table(), table(engine="MergeTree ORDER BY k TTL toDate(k)"), "TTL is toDate(k)"),
        (table(), table(engine="ReplacingMergeTree(k) ORDER BY k"), "the engine is ReplacingMergeTree(k)"),
        (table(), table(engine="Log"), "On r2, the engine is Log (MergeTree on r1)."),
        (distributed(), distributed(arguments="'c', 'db', 't', rand()"), "Distributed(c, db, t, rand())"),
        (view(), view("TO db.w (`k` UInt64) AS SELECT k FROM db.u"), "the target is db.w"),
        (view(), view("TO db.t (`k` UInt64) AS SELECT k FROM db.u WHERE k"), "the query is SELECT k FROM db.u WHERE"),
        (view("AS SELECT (a OR b) AND c"), view("AS SELECT a OR (b AND c)"), "the query is"),
        (view(f"AS SELECT {'k, ' * 99}a"), view(f"AS SELECT {'k, ' * 99}b"), "k, b ("),
    ],
)
def test_a_difference_is_named(usual, odd, expected, shards):
    (found,) = (
        each for each in findings(diagnosed([usual], [odd], shards=shards)) if each.kind == "definitions-differ"
    )
    assert expected in found.evidence


@pytest.mark.parametrize(
    ("one", "other"),
    [
        (table(), table("`k` UInt64 COMMENT 'a, b' CODEC(Delta(8), ZSTD(1)), `v` String")),
        (table(), table(engine="MergeTree ORDER BY k SETTINGS index_granularity = 1 COMMENT 'a'")),
        (table(), table(" k UInt64,  v String", "MergeTree() PRIMARY KEY k ORDER BY (k)")),
        (table(), table(engine="MergeTree ORDER BY k TTL toDate(k) TO VOLUME 'cold'")),
        (view("AS SELECT (u.k) + (1) FROM db.u"), view("AS (SELECT `u`.k + 1 FROM db.u) COMMENT 'a'")),
        (table(), table("`k` UInt64", comment="per-server")),
        (table(name="tmp_load"), table("`k` UInt64", name="tmp_load")),
        (table(), distributed(name="t", arguments="'data', 'db', 't'")),
        (distributed(arguments="'c', 'x', 't', k"), distributed(arguments="c, x, t, k, 'policy'")),
        (view(), view("TO db.t (`k` UInt32) DEFINER = a SQL SECURITY DEFINER COMMENT 'a' AS SELECT k FROM db.u")),
        (
            view("(`k` UInt64) ENGINE = ReplicatedMergeTree('/1', 'a') ORDER BY k AS SELECT 1"),
            view("(`k` UInt64) ENGINE = ReplicatedMergeTree('/2', 'b') ORDER BY k AS SELECT 1"),
        ),
    ],
)
def test_what_may_differ(one, other):
    assert kinds([one], [other]) == []


def test_servers_that_nothing_relates_are_not_compared():
    assert kinds([table()], [table("`k` UInt64")], has_cluster=False) == []


def test_the_minority_is_named():
    (found,) = findings(diagnosed([table("`k` UInt64")], [table()], [table()], shards=(1, 2, 3)))
    assert "On r1, the column v is missing (String on r2 and r3)" in found.evidence


def queue(*finished):
    return Log("/ddl").task("ALTER TABLE db.t ON CLUSTER c DROP COLUMN v", dict.fromkeys(finished, "0\n"))


@pytest.mark.parametrize(
    ("age", "log", "is_reported"),
    [
        (OLD, lambda: queue("a:9000"), False),
        (OLD, lambda: queue("a:9000", "b:9000"), True),
        (1, lambda: queue("a:9000", "b:9000"), False),  # the task was created after the znodes were read
        (60, lambda: queue("a:9000", "b:9000"), True),
        (60, lambda: Tree("/other", "other", ["r9"]), False),  # the queue was not read
    ],
)
def test_a_statement_under_way_is_not_checked(age, log, is_reported):
    trees = [Tree("/unrelated", "unrelated", ["r9"]), log()]
    diagnosis = diagnosed([table("`k` UInt64", age=age)], [table()], trees=trees)
    expected = "definitions-differ" if is_reported else "table-busy"
    assert [found.kind for found in findings(diagnosis) if found.table == "db.t"] == [expected]


def test_a_replica_that_has_yet_to_execute_an_alter():
    servers = [replicated("`k` UInt64")], [replicated()]
    assert kinds(*servers, shards=TOGETHER, trees=[Tree()]) == ["definitions-differ"]
    altered = Tree(age=1).put("columns", "new").put("replicas/r1/columns", "new")
    assert kinds(*servers, shards=TOGETHER, trees=[altered]) == ["table-busy"]


@pytest.mark.parametrize(
    ("shards", "flag", "expected"),
    [
        (TOGETHER, 1, []),
        (TOGETHER, 0, ["internal-replication-off"]),
        (TOGETHER, None, []),
        (APART, 1, ["replicas-listed-as-shards"]),
    ],
)
def test_a_cluster_over_replicas(shards, flag, expected):
    tables = [replicated(), distributed()]
    assert kinds(tables, tables, shards=shards, flag=flag, trees=[Tree()]) == expected
    assert kinds(tables[:1], tables[:1], shards=shards, flag=flag, trees=[Tree()]) == []  # no table uses it


def test_real_shards_need_no_internal_replication():
    trees = [Tree(replicas=["r1"]), Tree("/tables/02/t", replicas=["r2"])]
    assert kinds([replicated(), distributed()], [replicated(path="/tables/02/t")], flag=0, trees=trees) == []


@pytest.mark.parametrize(
    ("shards", "flag", "comment", "expected"),
    [
        (TOGETHER, 1, "", ["internal-replication-on"]),
        (TOGETHER, 0, "", []),
        (APART, 1, "", []),
        (TOGETHER, 1, "per-server", []),
    ],
)
def test_a_cluster_over_non_replicated_tables(shards, flag, comment, expected):
    tables = [table(comment=comment), distributed()]
    assert kinds(tables, tables, shards=shards, flag=flag) == expected


@pytest.mark.parametrize(
    ("columns", "is_reported"),
    [(f"{COLUMNS}, `x` Int8", True), (f"{COLUMNS}, `x` Int8 ALIAS 1", False), ("`k` String", False)],
)
def test_the_columns_of_a_distributed_table(columns, is_reported):
    """On ClickHouse 26.11, only the first fails in INSERT and SELECT."""
    assert kinds([table(), distributed(columns)], [table()]) == ["local-table-differs"] * is_reported


def test_a_shard_without_the_local_table():
    (found,) = findings(diagnosed([table(), distributed()], [distributed()]))
    assert (found.kind, "r2 does not have it" in found.evidence) == ("local-table-differs", True)
    assert kinds([distributed()], [distributed()]) == ["local-table-differs"]
    of_earlier_release = [distributed(metadata_modification_time="")]
    assert kinds(of_earlier_release, of_earlier_release) == []


def test_other_engines_are_not_checked_and_their_definitions_are_not_kept():
    tables = [table(engine="Kafka(broker)"), distributed()]
    diagnosis = diagnosed(tables, tables)
    assert findings(diagnosis) == []
    assert {"the Kafka engine of db.t", "the cluster and the local tables of db.d"} <= set(diagnosis.unchecked())
    assert "broker" not in str(diagnosis.snapshot.servers)


def named(order, uuids=True):
    """The tables at the paths /0, /1 and so on have the names in `order`."""
    return [replicated(name=name, path=f"/{at}", uuid=f"{at + 1}" * uuids) for at, name in enumerate(order)]


def executed(order, statement):
    names = re.findall(r"db\.(\w+)", statement)
    if statement.startswith("EXCHANGE"):
        return [dict(permutations(names)).get(name, name) for name in order]
    for old, new in zip(names[::2], names[1::2], strict=True):
        assert (old in order, new in order) == (True, False)
        order = [new if name == old else name for name in order]
    return order


@pytest.mark.parametrize("uuids", [True, False])
@pytest.mark.parametrize("order", [*list(map("".join, permutations("abcd", 3)))[1:], "bcda", "dabc", "badc"])
def test_each_side_can_give_its_names_to_the_others(order, uuids):
    usual = "abcd"[: len(order)]
    before = {"r1": usual, "r2": order, "r3": usual}
    trees = [Tree(f"/{at}", name, list(before)) for at, name in enumerate(usual)]
    found = findings(diagnosed(*(named(each, uuids) for each in before.values()), shards=(1, 1, 1), trees=trees))
    assert {(each.kind, each.replica, each.steps) for each in found} == {("table-names-differ", "r2", ())}
    for side, (right, expected) in enumerate([("r1 and r3", usual), ("r2", order)]):
        after = dict(before)
        for choice in (each.alternatives[side] for each in found):
            assert f"names on {right} are" in choice.condition
            for step in choice.steps:
                assert uuids or not step.value.startswith("EXCHANGE")
                after[step.replica] = executed(after[step.replica], step.value)
        assert set(map("".join, after.values())) == {expected}


def test_an_exchange_that_one_shard_missed():
    first = [table(name="a", uuid="1"), table(name="b", uuid="2")]
    second = [table(name="a", uuid="2"), table(name="b", uuid="1")]
    assert kinds(first, second) == ["table-names-differ"]
    pending = Log("/ddl").task("EXCHANGE TABLES db.a AND db.b ON CLUSTER c", {"a:9000": "0\n"})
    assert "table-names-differ" not in kinds(first, second, trees=[Tree(replicas=["r9"]), pending])


def test_an_exchange_with_a_table_that_is_not_selected():
    trees = [Tree("/0", "a"), Tree("/1", "a")]
    diagnosis = diagnosed(named("ab")[:1], named("ba")[1:], shards=TOGETHER, trees=trees, scope="a")
    (found,) = (each for each in findings(diagnosis) if each.severity == "warning")
    assert (found.kind, "without a table name" in found.evidence) == ("table-names-differ", True)


def test_the_recorded_exchange():
    (found,) = Diagnosis(load(CASES / "exchange.jsonl.gz"), 5).root_causes()
    statement = "EXCHANGE TABLES default.live AND default.next"
    plans = [[(step.replica, step.value) for step in choice.steps] for choice in found.alternatives]
    assert (found.steps, plans) == ((), [[("r2", statement)], [("r1", statement)]])


def test_the_recorded_replicas_as_shards():
    result = chsim("check", "--snapshot", CASES / "replicas-as-shards.jsonl.gz")
    assert (result.exit_code, result.stdout.count("replicas-listed-as-shards")) == (1, 1)
    assert "Not checked: internal_replication for default.t_all" in result.stderr
