"""Incidents from public reports, and the healthy clusters that resemble them.

The snapshots were rebuilt from the facts of each report. support/incidents/cases/ executes the remedies.
"""

import json

import pytest

from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.sources.snapshot_file import load, save
from clickhouse_sim.inspector.sources.system_tables import server_report
from replica.protocol.znodes import Host
from tests.support.inspected import Tree, chsim, get, merge
from tests.support.paths import ROOT
from tests.support.znode_trees import Log, diagnose

FOLDER = ROOT / "tests/data/inspector/reported"

# The kind of each finding, the cause first; a part of its evidence; a part of its remedy.
REPORTED = {
    # https://github.com/ClickHouse/ClickHouse/issues/80946, on 18.16
    "shard-macro": (["replicas-on-different-paths"], "r2 has it at /clickhouse/tables/02/t", "There are no steps"),
    # https://github.com/ClickHouse/ClickHouse/issues/8473, on 18.16
    "same-host": (["replica-address-shared"], "r1 and r2 announce", "interserver_http_host"),
    # https://github.com/ClickHouse/ClickHouse/issues/9946, on 18.16
    "quorum-dropped": (["quorum-part-gone"], "all_2_2_0", "Delete the znode /clickhouse/tables/01/t/quorum/status"),
    # https://github.com/ClickHouse/ClickHouse/issues/27178, on 18.16
    "truncate-offline": (["ddl-task-running", "replica-inactive"], "r2 is not active", "the table's findings"),
    # https://github.com/ClickHouse/ClickHouse/issues/10368, on 18.16
    "middle-source-lost": (["part-lost"], "needs part all_1_1_0", "DETACH PARTITION ID 'all'"),
    # https://github.com/ClickHouse/ClickHouse/issues/21333, in the model
    "always-fetch": (["wait-cycle"], "none of them makes it", "SETTING always_fetch_merged_part = 0"),
    # https://github.com/ClickHouse/ClickHouse/issues/24092, constructed
    "ttl-slots": (["ttl-slots-leaked"], "has no TTL merge", "1. Stop r2."),
    # https://github.com/ClickHouse/ClickHouse/issues/39512, constructed
    "database-dead-replica": (["database-replica-inactive"], "s|2", "DATABASE REPLICA 's|2' FROM ZKPATH '/db'"),
    # https://github.com/ClickHouse/ClickHouse/issues/89693, constructed
    "ddl-no-local-address": (["ddl-host-absent"], "has taken none of the tasks", "Then restart it"),
    # https://github.com/tuist/tuist/pull/9582, constructed
    "modify-not-null": (["mutation-failing"], "convert NULL", "MODIFY COLUMN v <old type>"),
}


def kinds(snapshot):
    return [each.kind for each in Diagnosis(snapshot).findings()]


@pytest.mark.parametrize("name", REPORTED)
def test_reported_incident(name):
    expected, evidence, remedy = REPORTED[name]
    result = chsim("check", "--snapshot", FOLDER / f"{name}.jsonl.gz", "--format", "jsonl")
    found = [json.loads(line) for line in result.stdout.splitlines()]
    assert (result.exit_code, {each["kind"] for each in found}) == (1, set(expected))
    cause = next(each for each in found if each["kind"] == expected[0])
    assert evidence in cause["evidence"]
    assert remedy in cause["remedy"]


@pytest.mark.parametrize("name", ["shard-macro", "middle-source-lost", "modify-not-null"])
def test_steps_that_can_lose_rows_are_not_the_first_choice(name):
    assert not any(each.steps for each in Diagnosis(load(FOLDER / f"{name}.jsonl.gz")).findings())


def test_a_snapshot_of_one_table_keeps_the_clusters(tmp_path):
    chsim("snapshot", "t", "--snapshot", FOLDER / "shard-macro.jsonl.gz", "-o", tmp_path / "t")
    assert kinds(load(tmp_path / "t")) == ["replicas-on-different-paths"]


def test_a_selection_does_not_hide_a_running_ttl_merge(tmp_path):
    snapshot = load(FOLDER / "ttl-slots.jsonl.gz")
    running = {"database": "secret", "table": "secret", "result_part_name": "secret", "merge_type": "TTLDelete"}
    snapshot.servers[0].rows.update(server_report("", {"merges": [running]}).rows)
    save(snapshot, tmp_path / "all")
    chsim("snapshot", "t", "--snapshot", tmp_path / "all", "-o", tmp_path / "t")
    assert (kinds(load(tmp_path / "t")), "secret" in (tmp_path / "t").read_text()) == ([], False)


def test_18_16_rejects_a_newer_format_version():
    found = Diagnosis(load(FOLDER / "too-new.jsonl.gz")).findings()[0]
    assert (found.kind, "format version 5" in found.evidence) == ("log-entry-rejected", True)


@pytest.mark.parametrize(("is_old", "kind"), [(True, "log-entry-rejected"), (False, "log-not-copied")])
def test_a_newer_format_later_in_the_batch(is_old, kind):
    tree = Tree(replicas=("r1",)).put("log/log-0000000000", get("all_0_0_0"))
    tree.put("log/log-0000000001", get("all_0_0_0").replace("version: 4", "version: 5"))
    assert kinds((tree.remove("replicas/r1/metadata_version") if is_old else tree).snapshot()) == [kind]


TOGETHER, APART = [(1, "a"), (1, "b")], [(1, "a"), (2, "b")]


@pytest.mark.parametrize(
    ("clusters", "is_split"),
    [
        ({"c": TOGETHER}, True),
        ({"c": TOGETHER, "all-sharded": APART, "default": [(1, "localhost")]}, True),
        ({}, False),
        ({"c": APART}, False),
        ({"c": APART, "everyone": TOGETHER}, False),
        ({"all": TOGETHER, "c": APART}, False),
        ({"all-replicated": TOGETHER}, False),
        ({"default": [(1, "localhost")]}, False),
        ({"own": [(1, "own")]}, False),
    ],
)
def test_paths_may_differ_between_shards(clusters, is_split):
    first, second = (Tree(f"/{name}", replicas=(name,)).report(name, "merges") for name in "ab")
    snapshot = first.snapshot(second)
    for server in snapshot.servers:
        rows = [
            {"cluster": cluster, "shard_num": shard, "host_name": host.replace("own", server.name), "port": 9000}
            | {"is_local": host in (server.name, "localhost", "own")}
            for cluster, members in clusters.items()
            for shard, host in members
        ]
        server.rows.update(server_report("", {"clusters": rows}).rows)
    assert kinds(snapshot) == (["replicas-on-different-paths"] if is_split else [])


def test_an_address_may_be_shared_by_two_tables_or_with_a_former_replica():
    def shared(table):
        return Tree().put("replicas/r2/host", Host("r1", 9009, 9000, "db", table, "http").to_text())

    assert kinds(shared("t").snapshot()) == ["replica-address-shared"]
    assert kinds(shared("u").snapshot()) == []
    assert "replica-address-shared" not in kinds(shared("t").stop("r2").snapshot())


def test_a_quorum_is_kept_while_its_part_can_appear():
    status = "version: 1\npart_name: all_1_1_0\nrequired_number_of_replicas: 2\nactual_number_of_replicas: 1\n"

    def waiting(path="quorum/status", **options):
        return Tree(**options).put(path, f"{status}replicas:\nr1\n")

    (found,) = waiting("quorum/parallel/all_1_1_0").put("quorum/parallel").check()
    assert [step.target for step in found.steps] == ["/tables/01/t/quorum/parallel/all_1_1_0"]
    for tree in (
        waiting(age=5),
        waiting().parts("r1", "all_1_1_0").stop("r1"),
        waiting().queue("r2", get("all_1_1_0")),
        waiting().deny("replicas/r1/parts"),
        waiting().deny("log"),
    ):
        assert "quorum-part-gone" not in kinds(tree.snapshot())


@pytest.mark.parametrize(
    ("merges", "maximum", "age", "expected"),
    [
        ([{"merge_type": "Regular"}, {"is_mutation": 1}], 2, 7200, ["ttl-slots-leaked"]),
        ([{"merge_type": "TTLDelete", "table": "other"}], 2, 7200, []),
        ([{}], 2, 7200, []),
        (None, 2, 7200, []),
        ([], 2, 600, []),
        ([], 0, 7200, ["ttl-merges-disabled"]),
    ],
)
def test_a_ttl_merge_may_wait_for_running_ones(merges, maximum, age, expected):
    reason = f"because {maximum} merges with TTL already executing, maximum {maximum}."
    tree = Tree(age=age).parts("r1", "all_0_0_1").queue("r2", merge("all_0_0_0", "all_0_0_1"), postpone_reason=reason)
    if merges is not None:
        tree.servers["r2"]["merges"] = merges
    assert kinds(tree.snapshot()) == expected


def test_a_partition_is_not_attached_again_if_that_loses_more_rows():
    tree = Tree().queue("r1", get("all_1_1_0")).parts("r1", "all_2_2_0")

    def conditions():
        return [each.condition for found in tree.check() if found.kind == "part-lost" for each in found.alternatives]

    assert ["detached/ on r1" in each for each in conditions()] == [True]
    tree.parts("r2", "all_3_3_0")
    assert conditions() == []


@pytest.mark.parametrize(("table", "is_named"), [("db.t", True), ("`db`.`t`", True), ("db.u", False)])
def test_a_running_task_names_only_the_stall_of_its_own_table(table, is_named):
    queue = Log("/ddl").task(f"OPTIMIZE TABLE {table} ON CLUSTER c", active=["a:9000"], hosts=["a:9000"])
    (problem,) = diagnose(Tree().behind().stop("r2"), queue).ddl_problems
    assert ("stalled by replica-inactive" in problem.evidence) == is_named
