"""`chsim check` reports a table that cannot start, with its reason."""

from __future__ import annotations

import pytest

from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.diagnosis.findings import exit_code
from clickhouse_sim.inspector.sources.snapshot import ServerReport
from clickhouse_sim.inspector.sources.snapshot_file import load, save
from tests.support.inspected import Tree, get

BROKEN = "Code: 231. Suspiciously many (110 parts, 0.00 B in total) broken parts to remove"


def test_a_table_without_znodes_that_is_not_loaded():
    reason = {"is_readonly": 1, "zookeeper_exception": "it cannot be loaded: p.json is corrupted"}
    tree = Tree().report("r1", "replicas", zookeeper_path="", replica_name="", **reason)
    tree.servers["r1"]["replicas"][-1]["table"] = "p"
    (found,) = tree.check()
    assert (found.severity, found.kind, found.table, found.replica) == ("error", "table-not-loaded", "db.p", "r1")
    assert "p.json is corrupted" in found.evidence
    assert found.remedy.endswith("This deletes its rows on that server.\nRun on r1:\n  DROP TABLE db.p SYNC;")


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


def with_failed_load(tree, error=BROKEN, table="t", replica="r2"):
    """r1 has all_0_0_0 on its disk, and the server ch2 has failed to load a table."""
    snapshot = tree.stop("r2").report("r1", "parts", name="all_0_0_0", active=1, rows=1).snapshot()
    row = {"database": "db", "table": table, "error": error, "replica": replica}
    snapshot.servers.append(ServerReport("ch2", error="a table has failed to load.", not_loaded=[row]))
    return snapshot


@pytest.mark.parametrize(
    ("snapshot", "kind", "replica"),
    [
        (with_failed_load(Tree()), "too-many-broken-parts", "r2"),
        (with_failed_load(Tree(), replica=""), "too-many-broken-parts", "r2"),
        (with_failed_load(Tree(age=1).parts("r2", "all_1_1_0")), "table-load-failed", "r2"),
        (with_failed_load(Tree(), "Code: 478. Unknown storage policy"), "table-load-failed", "r2"),
        (with_failed_load(Tree(), replica="r3"), "table-load-failed", "ch2"),
        (with_failed_load(Tree(), table="plain"), "table-load-failed", "ch2"),
    ],
    ids=["broken", "no macro", "the only copy", "another error", "another replica", "not replicated"],
)
def test_a_failed_load_is_forced_only_if_another_replica_has_the_parts(snapshot, kind, replica, tmp_path):
    save(snapshot, tmp_path / "file")
    (row,) = snapshot.servers[-1].not_loaded
    (found,) = (found for found in Diagnosis(load(tmp_path / "file")).root_causes() if row["error"] in found.evidence)
    assert (found.severity, found.kind, found.table, found.replica) == ("error", kind, f"db.{row['table']}", replica)
    steps = [*found.steps, *(step for alternative in found.alternatives for step in alternative.steps)]
    assert any(step.target.endswith("/r2/flags/force_restore_data") for step in steps) is (
        kind != "table-load-failed"
    )


def test_a_failed_table_outside_the_selection_leaves_its_server_unknown():
    snapshot = Tree().snapshot()
    snapshot.scope, snapshot.servers = "t", with_failed_load(Tree(), table="other").servers[1:]
    assert exit_code(Diagnosis(snapshot).root_causes()) == 3
