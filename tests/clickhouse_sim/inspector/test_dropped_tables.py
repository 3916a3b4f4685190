"""A table that was dropped without SYNC keeps its znodes, and its replica must not be taken for a dead server."""

import pytest

from replica.protocol.znodes import Host
from tests.support.inspected import Tree
from tests.support.znode_trees import Log, diagnose, kinds


def dropped_on(tree, *servers):
    for name in servers:
        tree.servers[name] = {"replicas": [], "dropped_tables": [{"database": "db", "table": "t"}]}
    return tree


def neighbour(*dropped):
    """Another table, by which the server of r2 is known."""
    tree = Tree("/tables/01/u", "u").report("r2", "merges")
    tree.servers["r2"]["dropped_tables"] = [{"database": "db", "table": name} for name in dropped]
    return tree


def test_dropped_on_every_server():
    tree = dropped_on(Tree().behind().stop("r1").stop("r2"), "x", "y")
    assert kinds(tree) == ["info table-dropped r1", "info table-dropped r2"]
    assert "REPLICA_ALREADY_EXISTS" in diagnose(tree).findings()[0].remedy


def test_dropped_on_one_server():
    assert kinds(dropped_on(Tree().stop("r2"), "x")) == ["info table-dropped r2"]


def test_one_drop_does_not_explain_two_inactive_replicas():
    tree = Tree().stop("r1").stop("r2")
    assert kinds(dropped_on(tree, "x")) == ["error replica-inactive r1", "error replica-inactive r2"]
    tree.servers = {}
    assert kinds(tree, neighbour("t")) == ["error table-not-served r1", "info table-dropped r2"]
    assert kinds(dropped_on(tree, "http://r2:8123")) == ["error replica-inactive r1", "info table-dropped r2"]


def test_a_table_that_was_created_again_does_not_hide_a_dead_replica():
    tree = Tree().stop("r2").report("r1", "dropped_tables")
    assert kinds(tree) == ["error replica-inactive r2"]
    tree = Tree().stop("r2").report("r1", "dropped_tables", zookeeper_path="/tables/01/t")
    tree.servers["r1"]["replicas"][0]["replica_name"] = "unknown"
    assert "error replica-inactive r2" in kinds(tree)


def test_a_server_that_runs_without_the_table():
    assert kinds(Tree().stop("r2"), neighbour()) == ["error table-detached r2"]
    (found,) = diagnose(Tree().stop("r2"), Tree("/tables/01/u", "u")).findings()
    assert (found.kind, found.steps) == ("table-not-served", ())
    assert "DROP REPLICA" not in found.remedy


@pytest.mark.parametrize(
    ("ended", "age", "expected"),
    [
        (15, 60, "info table-dropped r2"),
        (5, 60, "error replica-inactive r2"),
        (15, 2000, "error replica-inactive r2"),
    ],
)
def test_a_drop_on_cluster_explains_the_sessions_that_ended_during_it(ended, age, expected):
    queue = Log("/ddl", age=age).task(
        "DROP TABLE db.t ON CLUSTER c", {"b:9000": "0\n"}, (), ["b:9000"], zxids=(10, 20)
    )
    assert kinds(Tree().stop("r2").put("replicas/r2", pzxid=ended), queue) == [expected]


@pytest.mark.parametrize(
    ("finished", "started", "expected"),
    [
        ({"r2:9000": "0\n"}, 5, "info table-dropped r2"),
        ({"r2:9000": "0\n"}, 25, "error replica-inactive r2"),  # it was created again
        ({"r:9000": "0\n"}, 5, "error replica-inactive r2"),
        ({"r:9000": "0\n", "r2:9000": "60\n"}, 5, "error replica-inactive r2"),
    ],
)
@pytest.mark.parametrize("host", ["r2", "r2.example.com"])
def test_on_keeper_the_host_name_shows_a_drop_on_cluster(host, finished, started, expected):
    """There, the removal of `is_active` leaves the pzxid of its creation."""
    hosts = ["r:9000", "r2:9000"]
    queue = Log("/ddl", age=60).task("DROP TABLE db.t ON CLUSTER c", finished, (), hosts, zxids=(10, 20))
    tree = Tree().stop("r2").put("replicas/r2", pzxid=started)
    tree.put("replicas/r2/host", Host(host, 9009, 9000, "db", "t", "http").to_text())
    assert [kind for kind in kinds(tree, queue) if "ddl" not in kind] == [expected]


def test_the_last_replica_was_dropped():
    assert kinds(Tree().remove("replicas").put("dropped")) == ["warning table-drop-unfinished"]
    assert kinds(Tree().remove("replicas").put("dropped").put("dropped/lock")) == ["info table-drop-unfinished"]
    assert kinds(Log("/t").put("dropped")) == ["warning table-drop-unfinished"]


def test_a_table_may_be_named_dropped():
    assert [each.path for each in diagnose(Tree("/tables/dropped")).tables] == ["/tables/dropped"]
