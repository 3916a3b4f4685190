"""The servers of a shard must have the same rows. support/incidents/cases/unshared.py executes the basic cures."""

import uuid
from datetime import UTC, datetime

import pytest

from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.diagnosis.findings import exit_code
from clickhouse_sim.inspector.sources.snapshot import Snapshot
from clickhouse_sim.inspector.sources.snapshot_file import load
from clickhouse_sim.inspector.sources.system_tables import PART_HASH, server_report
from clickhouse_sim.simulation.scenarios.sql import in_greenlet, start_ddl_workers, wait
from replica.protocol.topology import Shard, Topology
from tests.support.cluster import ROOT as PATH
from tests.support.cluster import _Servers, play
from tests.support.incidents.cases.unshared import NOT_REPLICATED, R1, R2, fill, hide_other_root, separate
from tests.support.incidents.registry import chosen
from tests.support.incidents.site import ModelSite
from tests.support.inspected import NOW, OLD, Tree, chsim, get
from tests.support.paths import ROOT

SPLIT = "replicas-on-different-keepers"
TOGETHER, APART = [(1, "a"), (1, "b")], [(1, "a"), (2, "b")]
DAY = 86400


def at(seconds):
    return str(datetime.fromtimestamp(NOW + seconds, UTC))


def part(name, rows, age=OLD, content="", **columns):
    return {"name": name, "rows": rows, "active": 1, "modification_time": at(-age), PART_HASH: content, **columns}


def table(name="t", engine="MergeTree", clauses=" ORDER BY k", **columns):
    query = f"CREATE TABLE db.{name} (`k` UInt64) ENGINE = {engine}{clauses}"
    return {
        "database": "db",
        "name": name,
        "engine": engine.partition("(")[0],
        "create_table_query": query,
        **columns,
    }


def distributed(cluster="c", target="t"):
    return table("everywhere", f"Distributed('{cluster}', 'db', '{target}', k)", "")


def view(source, target="t"):
    query = f"CREATE MATERIALIZED VIEW db.v TO db.{target} (`k` UInt64) AS SELECT k FROM {source}"
    return {"database": "db", "name": "v", "engine": "MaterializedView", "create_table_query": query}


def queued(files=1):
    return [{"database": "db", "table": "everywhere", "data_files": files}]


MANY, FEW = [part("all_1_1_0", 400), part("all_2_2_0", 100)], [part("all_1_1_0", 100)]


def compared(first=MANY, second=FEW, tables=(), shards="11", clusters=None, is_local=True, scope="", **rows):
    """Diagnose the servers a and b. The first of `tables` has the parts."""
    tables, reports = tables or [table()], []
    for name, shard, parts in zip("ab", shards, (first, second), strict=True):
        own = {"replicas": [], "distribution_queue": [], "tables": tables, **rows}
        own["parts"] = [{"database": "db", "table": tables[0]["name"], **row} for row in parts]
        own["macros"] = [{"macro": "shard", "substitution": shard}] if shard != "-" else []
        own["clusters"] = [
            {"cluster": cluster, "shard_num": number, "host_name": host, "is_local": is_local and host == name}
            for cluster, members in (clusters or {}).items()
            for number, host in members
        ]
        reports.append(server_report(name, {key: value for key, value in own.items() if value is not None}))
    return Diagnosis(Snapshot(NOW, servers=reports, scope=scope))


def kinds(diagnosis):
    return [found.kind for found in diagnosis.root_causes() if found.kind != "no-tables"]


REPLACING, COLLAPSING = [table(engine="ReplacingMergeTree")], [table(engine="CollapsingMergeTree(s)")]
WITH_TTL, MERGED = [table(clauses=" ORDER BY k TTL d")], [part("all_1_2_1", 100)]
WITH_READER = [table(), distributed()]
MUTATION = {"database": "db", "table": "t", "mutation_id": "mutation_3.txt"}

DIFFERENT = {
    "fewer rows": {},
    "no rows": {"second": []},
    "as many rows in other partitions": {"first": [part("1_1_1_0", 5)], "second": [part("2_1_1_0", 5)]},
    "as many other rows": {
        "first": [part("all_1_1_0", 5, content="x")],
        "second": [part("all_1_1_0", 5, content="y")],
    },
    "as many other rows, on 18.16": {"first": [part("all_1_1_0", 100, bytes_on_disk=9)]},
    "a busy table": {"first": [*MANY, part("all_3_3_0", 9, age=0)], "second": [*FEW, part("all_2_2_0", 9, age=0)]},
    "a recent insert that nothing sends": {"first": [part("all_1_1_0", 500, age=20)], "tables": WITH_READER},
    "unmerged, replacing": {"tables": REPLACING},
    "unmerged, collapsing": {"tables": COLLAPSING},
    "merged, replacing": {"tables": REPLACING, "first": [part("all_1_2_1", 101)], "second": MERGED},
    "empty, replacing": {"tables": REPLACING, "second": []},
    "a TTL in the future": {"tables": WITH_TTL, "first": [part("all_1_1_0", 500, delete_ttl_info_min=at(DAY))]},
    "a failing mutation": {"mutations": [MUTATION | {"latest_fail_reason": "Division by zero"}]},
    "the sends of another table": {"tables": [table(), distributed(target="u")], "distribution_queue": queued()},
    "a cluster without macros": {"shards": "--", "clusters": {"c": TOGETHER}},
    "a cluster that no server recognizes": {"shards": "--", "clusters": {"c": TOGETHER}, "is_local": False},
    "a cluster and a wrong macro": {"shards": "12", "clusters": {"c": TOGETHER}},
    "macros, and clusters of both kinds": {"clusters": {"c": TOGETHER, "all": APART}},
    "a reader that decides": {"shards": "--", "clusters": {"c": TOGETHER, "all": APART}, "tables": WITH_READER},
    "a scratch name with a reader": {"tables": [table("tmp"), distributed(target="tmp")]},
    "selected": {"scope": "db.t"},
    "selected by its reader": {"scope": "everywhere", "tables": WITH_READER},
}

BUSY = {
    "an insert under way": {"first": [*FEW, part("all_2_2_0", 400, age=1)]},
    "a send under way": {"tables": WITH_READER, "distribution_queue": queued()},
    "a send through a view": {
        "tables": [
            *(table(), view("db.u"), distributed(target="u")),
            table("u", "Null", "", dependencies_database=["db"], dependencies_table=["v"]),
        ],
        "distribution_queue": queued(),
    },
    "a send that 18.16 does not show": {
        "first": [part("all_1_1_0", 500, age=20)],
        "tables": WITH_READER,
        "distribution_queue": None,
    },
    "a mutation under way": {"mutations": [MUTATION]},
}

HEALTHY = {
    "equal": {"second": MANY},
    "merged differently": {"second": [part("all_1_2_1", 500)]},
    "other blocks": {"second": [part("all_1_1_0", 250, content="x"), part("all_2_2_0", 250, content="y")]},
    "replaced rows": {"tables": REPLACING, "second": MERGED},
    "replaced rows of one insert": {"tables": REPLACING, "second": [part("all_1_1_1", 100)]},
    "collapsed rows": {"tables": COLLAPSING, "second": []},
    "collapsed rows before an insert": {"tables": COLLAPSING, "second": [part("all_3_3_0", 100)]},
    "cleaned up rows": {"tables": [table(engine="ReplacingMergeTree(version, is_deleted)")], "second": []},
    "expired rows": {"tables": WITH_TTL, "first": [*FEW, part("all_2_2_0", 400, delete_ttl_info_min=at(-DAY))]},
    "rows that expire by a condition": {"tables": [table(clauses=" ORDER BY k TTL d WHERE k = 1")]},
    "masked rows": {"first": [part("all_1_2_1_3", 500, has_lightweight_delete=1)], "second": MERGED},
    "two shards": {"shards": "12"},
    "nothing that makes a shard": {"shards": "--"},
    "shards with one macro": {"clusters": {"c": APART}},
    "read as shards": {
        "clusters": {"c": TOGETHER, "all-sharded": APART},
        "tables": [table(), distributed("all-sharded")],
    },
    "scratch": {"tables": [table("tmp_import")]},
    "declared": {"tables": [table(comment="A per-server cache")]},
    "a copy of a system log": {"tables": [table(), view("system.query_log")]},
    "a system log": {"tables": [table() | {"database": "system"}]},
    "not a MergeTree": {"tables": [table(engine="Memory", clauses="", total_rows=5), distributed()]},
    "not selected": {"scope": "db.u"},
    "outside the path": {"scope": "/clickhouse"},
}


@pytest.mark.parametrize("name", DIFFERENT)
def test_different_rows_are_reported(name):
    assert kinds(compared(**DIFFERENT[name])) == [NOT_REPLICATED]


@pytest.mark.parametrize("name", HEALTHY)
def test_no_false_alarm(name):
    assert kinds(compared(**HEALTHY[name])) == []


@pytest.mark.parametrize("name", BUSY)
def test_copies_that_differ_during_a_change_are_unknown(name):
    findings = compared(**BUSY[name]).root_causes()
    assert ([found.kind for found in findings], exit_code(findings)) == (["table-busy"], 3)


@pytest.mark.parametrize(("name", "note"), [("merged differently", "only the counts"), ("scratch", "tmp")])
def test_what_was_not_compared_is_named(name, note):
    assert note in " ".join(compared(**HEALTHY[name]).unchecked())


@pytest.mark.parametrize("name", ["tables", "macros", "clusters"])
def test_what_the_comparison_needs_is_never_an_all_clear(name):
    snapshot = compared(second=MANY).snapshot
    assert exit_code(Diagnosis(snapshot).findings()) == 0
    snapshot.servers[0].unread[name] = "Not enough privileges"
    assert exit_code(Diagnosis(snapshot).findings()) == 3


def test_there_are_no_steps_for_tables_that_cannot_be_replicas():
    snapshot = compared().snapshot
    snapshot.servers[1].rows["tables"][0]["create_table_query"] += " TTL d"
    found, definitions = Diagnosis(snapshot).findings()
    assert "TTL is d" in definitions.evidence
    assert (found.steps, found.alternatives, "definitions differ" in found.remedy) == ((), (), True)


@pytest.mark.parametrize(
    ("name", "code", "kind", "text"),
    [
        ("plain", 3, NOT_REPLICATED, "does not record its engine or rows"),
        ("half-converted-after", 1, "table-missing", "a conversion is unfinished"),
        (
            "paths-not-local",
            1,
            "replicas-on-different-paths",
            "ReplicatedMergeTree('/clickhouse/tables/1111/01', 'o2')",
        ),
        ("rejoin", 1, "table-definition-missing", "SYSTEM DROP REPLICA 'r2' FROM TABLE shop.a"),
    ],
)
def test_a_snapshot_of_an_earlier_release(name, code, kind, text):
    file = ROOT / f"tests/data/inspector/incidents/{name}.jsonl.gz"
    (found,) = Diagnosis(load(file), 5).root_causes()
    assert (found.kind, text in found.evidence + found.remedy) == (kind, True)
    assert chsim("check", "--snapshot", file, "--stuck-after", 5).exit_code == code


def with_macros(tree, **parts):
    for name, own in parts.items():
        tree.report(name, "macros", macro="shard", substitution="1").report(name, "parts", **part(own, 1))
    return tree


def one_insert_on_r1(age):
    tree = Tree(age=age).stop("r2").parts("r1", "all_1_1_0").report("r1", "parts", **part("all_1_1_0", 1))
    return tree.put("log/log-0000000000", get("all_1_1_0")).put("replicas/r1/log_pointer", "1")


@pytest.mark.parametrize(
    ("tree", "own", "is_split"),
    [
        (lambda: Tree(replicas=["r1"]), "all_0_0_0", True),
        (lambda: Tree(replicas=["r1"]).put("replicas", cversion=3), "all_0_0_0", False),  # its znodes were deleted
        (lambda: Tree(replicas=["r1"]).put("replicas", cversion=3), "all_1_1_0", True),
        (lambda: Tree().stop("r2"), "all_0_0_0", False),  # its session has just expired
        (lambda: Tree().stop("r2"), "all_1_1_0", True),  # it uses a copy of this Keeper
        (lambda: one_insert_on_r1(OLD), "all_1_1_0", True),  # it has inserted as often
        (lambda: one_insert_on_r1(OLD), "all_0_0_0", True),  # it does not copy the log
        (lambda: one_insert_on_r1(5), "all_0_0_0", False),
        (lambda: Tree().stop("r2"), "all_0_5_1", True),  # its parts do not make these znodes outdated
    ],
)
def test_a_writable_replica_without_a_session_here(tree, own, is_split):
    found = kinds(Diagnosis(with_macros(tree(), r1="all_0_0_0", r2=own).snapshot()))
    assert found == [SPLIT] if is_split else SPLIT not in found


def test_one_table_shows_the_keeper_of_its_whole_server():
    busy = with_macros(Tree().stop("r2"), r1="all_0_0_0", r2="all_1_1_0")
    idle = Tree("/tables/01/u", "u").stop("r2")
    for name in ("r1", "r2"):
        rows = busy.servers[name]["replicas"]
        rows.append(rows[0] | {"table": "u", "zookeeper_path": idle.path})
        busy.servers[name]["parts"].append({"database": "db", "table": "u", **part("all_0_0_0", 1)})
    (found,) = Diagnosis(busy.snapshot(idle)).root_causes()
    assert (found.kind, "1 more" in found.evidence) == (SPLIT, True)
    assert len({each.table for each in (found, *found.also) if each.kind == SPLIT}) == 2


def test_the_minority_changes_keeper_even_if_its_own_was_read():
    tree = with_macros(Tree(replicas=["r1"]), r1="all_0_0_0", r2="all_0_0_0", r3="all_0_0_0")
    (found,) = Diagnosis(tree.snapshot()).root_causes()
    assert (found.kind, found.replica) == (SPLIT, "r1")


def test_an_auxiliary_keeper_is_part_of_the_path():
    tree = with_macros(Tree(replicas=["r1"]), r1="all_0_0_0", r2="all_0_0_0")
    tree.report("r2", "tables", **table(engine="ReplicatedMergeTree('zk2:/tables/01/t', 'r2')"))
    assert kinds(Diagnosis(tree.snapshot()))[0] == "replicas-on-different-paths"


def test_two_chroots_are_two_keepers():
    first, second = (with_macros(Tree(f"/{name}/t", replicas=[name]), **{name: "all_0_0_0"}) for name in "ab")
    snapshot = first.snapshot(second)
    for server in snapshot.servers:
        server.rows["replicas"][0]["zookeeper_path"] = "/t"
    assert kinds(Diagnosis(snapshot)) == [SPLIT]


@pytest.mark.parametrize(("prefix", "owner"), [("", "r2"), ("Received error from remote server /: ", "the replica")])
def test_a_denied_permission_names_the_side(prefix, owner):
    (found,) = Tree().behind(last_exception=f"{prefix}Access to file denied: /data/t/tmp_fetch", num_tries=20).why()
    assert (found.cause, found.steps[0].value.startswith(f"on {owner}")) == ("permission-denied", True)


# --- on the model ---------------------------------------------------------------------------------------------------


def on_model(test):
    return play(lambda cluster: in_greenlet(lambda: test(ModelSite(cluster))))


def roots(site):
    site.sleep(10)
    return site.diagnosis().root_causes()


def keys(site, name="t"):
    return [[row[0] for row in site.sql(server, f"SELECT k FROM {name} ORDER BY k")] for server in site.running]


@pytest.mark.slow
@pytest.mark.parametrize("done", range(1, 9))
def test_an_interrupted_conversion_is_continued(done):
    def test(site):
        separate(site, r1=None, r2=None)
        fill(site, r1=[1, 2, 3], r2=[3, 4])
        site.execute(chosen(roots(site)[0], R1).steps[:done])
        for found in roots(site):
            site.execute(found.steps or chosen(found, R1).steps)
        assert (roots(site), keys(site)) == ([], [[1, 2, 3]] * 2)

    on_model(test)


@pytest.mark.slow
def test_a_materialized_view_sees_each_row_once():
    def test(site):
        separate(site, r1=PATH, r2=None)
        site.sql("r2", "CREATE MATERIALIZED VIEW v ENGINE = MergeTree ORDER BY k AS SELECT k FROM t")
        fill(site, r1=[1], r2=[2])
        site.execute(chosen(roots(site)[0], R1).steps)
        fill(site, r2=[3])
        site.settle()
        assert keys(site) == [[1, 3]] * 2
        assert site.sql("r2", "SELECT k FROM v ORDER BY k") == [(2,), (3,)]

    on_model(test)


@pytest.mark.slow
def test_each_shard_gets_its_own_path():
    def test(site):
        site.cluster.topology = Topology.uniform(2, 2)
        separate(site, r1=None, r2=None, r3=None, r4=None)
        fill(site, r1=[1], r2=[2], r4=[3])
        for found in roots(site):
            site.execute(chosen(found, R2 if "r2" in found.evidence else "If the rows on r4").steps)
        assert (roots(site), keys(site)) == ([], [[2], [2], [3], [3]])

    on_model(test)


@pytest.mark.slow
def test_the_rows_of_another_shard_are_not_copied():
    def test(site):
        site.cluster.topology = Topology.uniform(2, 2)
        separate(site, r1=PATH, r2=f"{PATH}2", r3=f"{PATH}2", r4=f"{PATH}2")
        (found,) = roots(site)
        assert (found.replica, found.steps, "in another shard" in found.remedy) == ("r2", (), True)

    on_model(test)


@pytest.mark.slow
def test_a_distributed_table_that_writes_to_both_is_healthy():
    def test(site):
        site.cluster.topology = Topology((Shard(("r1", "r2"), internal_replication=False),))
        separate(site, r1=None, r2=None)
        site.sql("r1", "CREATE TABLE d AS t ENGINE = Distributed(default, default, t, k)")
        for key in range(8):
            site.sql("r1", f"INSERT INTO d VALUES ({key}, '')")
            assert {found.kind for found in site.diagnosis().findings()} <= {"table-busy"}  # a send is under way
            site.sleep(key)
        assert roots(site) == []
        site.sql("r1", "SYSTEM STOP DISTRIBUTED SENDS d; INSERT INTO d VALUES (9, '')")
        assert [found.kind for found in roots(site)] == ["send-queue-stopped", "table-busy"]

    on_model(test)


@pytest.mark.slow
def test_one_step_changes_the_keeper_of_all_tables():
    def test(site):
        site.edits.append(hide_other_root)
        separate(site, r1=PATH, r2=f"/other{PATH}")
        for name, path in (("r1", "/u"), ("r2", "/other/u")):
            site.sql(name, f"CREATE TABLE u AS t ENGINE = ReplicatedMergeTree('{path}', '{name}') ORDER BY k")
        (found,) = roots(site)
        assert (found.steps, [step.action for step in chosen(found, R1).steps]) == ((), ["repair"])

    on_model(test)


def join_database(site, name):
    site.start(name)
    wait(start_ddl_workers(site.cluster.world, lambda name: _Servers(site.cluster, name), uuid.uuid4))
    site.sql(name, "CREATE DATABASE d ENGINE = Replicated('/d')", distributed_ddl_task_timeout=0)


@pytest.mark.slow
def test_a_table_in_a_replicated_database_is_converted():
    def test(site):
        for name in ("r1", "r2"):
            join_database(site, name)
        site.sql("r1", "CREATE TABLE d.t (k Int8) ENGINE = MergeTree ORDER BY k; INSERT INTO d.t VALUES (1), (2)")
        site.sql("r2", "INSERT INTO d.t VALUES (3)")
        site.execute(chosen(roots(site)[0], R1).steps)
        assert (roots(site), keys(site, "d.t")) == ([], [[1, 2]] * 2)

    on_model(test)


@pytest.mark.slow
def test_a_database_that_rejoined_without_dropping_its_table_replicas():
    def test(site):
        for name in ("r1", "r2"):
            join_database(site, name)
        site.sql(
            "r1", "CREATE TABLE d.t (k Int8) ENGINE = ReplicatedMergeTree ORDER BY k; INSERT INTO d.t VALUES (1)"
        )
        site.settle()
        site.stop("r2")
        site.lose_volume("r2")
        site.sql("r1", "SYSTEM DROP DATABASE REPLICA '01|r2' FROM DATABASE d")
        join_database(site, "r2")
        (found,) = roots(site)
        site.execute(found.steps)
        site.sleep(60)
        assert (roots(site), keys(site, "d.t")) == ([], [[1]] * 2)

    on_model(test)


def test_merged_parts_with_equal_counts_and_other_checksums_are_no_all_clear():
    parts = [part("all_1_3_1", 15, content="x")], [part("all_1_3_1", 15, content="y")]
    (found,) = compared(*parts).root_causes()
    assert (found.kind, found.severity) == ("table-not-replicated", "unknown")
    assert "SELECT count(), sum(" in found.evidence
    assert kinds(compared(parts[0], parts[0])) == kinds(compared(*parts, tables=WITH_READER)) == []
