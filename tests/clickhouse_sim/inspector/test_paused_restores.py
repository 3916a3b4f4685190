"""A restore keeps send queues from its tables, and is a decision if one of them would store an insert twice."""

from itertools import pairwise

import pytest

from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.diagnosis.remedies.steps import Type
from clickhouse_sim.inspector.sources.system_tables import PART_HASH
from tests.support.inspected import Tree

BY_VIEW = "Code: 235. Part all_2_2_0 already exists: while pushing to view db.v"
BY_TABLE = "Code: 242. Table is in readonly mode"
STOP, START = "SYSTEM STOP DISTRIBUTED SENDS db.d", "SYSTEM START DISTRIBUTED SENDS db.d"


def on_disk(tree, replica, *parts):
    for part in parts:
        tree.report(replica, "parts", name=part, active=1, rows=10, **{PART_HASH: part})
    tree.servers[replica]["detached_tables"] = []
    return tree


def outdated(**table):
    return on_disk(on_disk(Tree(**table), "r1", "all_0_0_0", "all_5_5_0"), "r2", "all_0_0_0", "all_5_5_0")


def without_znodes_of_r2():
    tree = on_disk(on_disk(Tree().remove("replicas/r2"), "r1", "all_0_0_0"), "r2", "all_0_0_0")
    tree.servers["r2"]["replicas"][0]["is_readonly"] = 1
    return tree


def restore(tree, error="", target="t", **queue):
    query = f"CREATE TABLE db.d (`k` UInt64) ENGINE = Distributed('c', 'db', '{target}')"
    tree.report("r1", "tables", name="d", engine="Distributed", create_table_query=query)
    row = {"database": "db", "table": "d", "data_files": 1, "last_exception": error}
    tree.servers["r1"]["distribution_queue"] = [row | queue]
    snapshot = tree.snapshot()
    snapshot.changed = []  # it was read twice
    (found,) = (each for each in Diagnosis(snapshot).root_causes() if each.kind.startswith("znodes-"))
    return found


@pytest.mark.parametrize(
    ("tree", "error", "target"),
    [
        (outdated, "", "t"),
        (outdated, BY_TABLE, "t"),
        (outdated, BY_VIEW, "null_source"),
        (without_znodes_of_r2, BY_VIEW, "t"),  # r1 keeps the ids
    ],
)
def test_a_queue_with_rows_waits_for_the_restore(tree, error, target):
    steps = restore(tree(), error, target).steps
    assert [(step.replica, step.value) for step in (steps[1], steps[-2])] == [("r1", STOP), ("r1", START)]


@pytest.mark.parametrize(
    "queue", [{"data_files": 0, "error": BY_VIEW}, {"is_blocked": 1}, {"target": "other", "error": BY_TABLE}]
)
def test_a_queue_that_sends_nothing_to_the_table_is_left_alone(queue):
    values = [step.value for step in restore(outdated(), **queue).steps]
    assert values
    assert not {STOP, START}.intersection(values)


@pytest.mark.parametrize("is_blocked", [0, 1])
def test_the_operator_decides_if_a_retry_needs_the_ids(is_blocked):
    found = restore(outdated(), BY_VIEW, is_blocked=is_blocked)
    (option,) = found.alternatives
    assert (found.steps, option.condition) == ((), "If those rows may be stored twice")
    assert option.risk.startswith("db.d on r1 retries an insert")
    assert "not prove" not in found.evidence


def test_inserts_resume_only_after_a_new_check():
    found = restore(outdated())
    assert found.steps[-1].type is Type.RESUME_INSERTS
    assert "Resume the inserts, unless a new check of all tables" in found.remedy


def test_a_replica_is_restarted_once_between_the_deletion_of_its_znodes_and_its_restore():
    found = restore(outdated(name=".inner.v"))  # it cannot be detached without its view
    assert Type.DELETE_ZNODES in [step.type for step in found.steps]
    assert all(step != following for step, following in pairwise(found.steps))


def test_the_rows_to_expect_name_the_replicas_of_their_shard():
    assert restore(outdated()).rows.endswith("20 rows from SELECT count() FROM db.t on r1 and r2.")
