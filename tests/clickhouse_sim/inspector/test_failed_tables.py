"""`chsim check` reports a table that cannot start, with its reason."""

from __future__ import annotations

from tests.support.inspected import Tree, get


def test_a_table_without_znodes_that_is_not_loaded():
    reason = {"is_readonly": 1, "zookeeper_exception": "it cannot be loaded: p.json is corrupted"}
    tree = Tree().report("r1", "replicas", zookeeper_path="", replica_name="", **reason)
    tree.servers["r1"]["replicas"][-1]["table"] = "p"
    (found,) = tree.check()
    assert (found.severity, found.kind, found.table, found.replica) == ("error", "table-not-loaded", "db.p", "r1")
    assert "p.json is corrupted" in found.evidence
    assert found.remedy.endswith("so it can lose or duplicate rows. Run on r1: DROP TABLE db.p SYNC")


def test_a_queue_that_cannot_be_loaded():
    tree = Tree(age=1).stop("r2").queue("r2", get("all_1_3_1")).queue("r2", get("all_2_5_1"))
    tree.report("r2", "replicas", is_readonly=1, last_queue_update_exception="Cannot load the queue")
    found = {each.kind: each.evidence for each in tree.check()}
    assert "Cannot load the queue" in found["replica-readonly"]
    assert "queue-0000000001: Part all_2_5_1 intersects previous part all_1_3_1" in found["parts-intersect"]


def test_a_replica_with_an_unreadable_definition_is_not_called_detached():
    tree = Tree().stop("r2")
    row = {"database": "db", "table": "t", "is_readonly": 1, "zookeeper_exception": "t.json is corrupted"}
    tree.servers["r2"] = {"replicas": [row]}
    (found,) = tree.check()
    assert (found.kind, found.zookeeper_path) == ("replica-readonly", tree.path)
    assert "t.json is corrupted" in found.evidence
