"""Scripted states in the model that tracks each row: cures that the gate must accept, and plans that it must not."""

import pytest

from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.diagnosis.remedies.steps import Action, Step
from tests.support.tracked_rows import PATH, Table

RESTORE = "SYSTEM RESTORE REPLICA db.t"
DROP_R1 = f"SYSTEM DROP REPLICA 'r1' FROM ZKPATH '{PATH}'"


def sql(replica, statement):
    return Step(Action.SQL, replica, value=statement)


def inserted(*replicas):
    """Both replicas have 1_0_0_0. Each further insert, of one row, is only on its replica."""
    table = Table(["r1", "r2"])
    table.insert("r1", "1", [0])
    table.settle()
    for value, replica in enumerate(replicas, 1):
        table.insert(replica, "1", [value])
    return table


def without_znodes(table, *replicas):
    for replica in replicas or table.servers:
        table.members.pop(replica, None)
        table.load(replica)
    return table


def each_lacks_inserts():
    return without_znodes(inserted("r1", "r2", "r1", "r2"))


def one_lacks_a_merge_and_the_other_an_insert():
    table = inserted("r1")
    table.settle()
    table.merge("r1", "1", 0)
    table.insert("r2", "1", [2])
    return without_znodes(table)


def lagging_replica_restored_first():
    table = without_znodes(inserted("r1", "r1", "r1"))
    table.restore("r2")
    return table


def rollback():
    table = inserted()
    backup = table.copy()
    for value in (1, 2):
        table.insert("r1", "1", [value])
    table.settle()
    table.members, table.blocks = backup.members, backup.blocks
    return table


@pytest.mark.parametrize(
    "incident",
    [each_lacks_inserts, one_lacks_a_merge_and_the_other_an_insert, lagging_replica_restored_first, rollback],
)
def test_an_ordinary_cure_is_a_first_choice_with_an_exact_count(incident):
    table = incident()
    rows = sorted(table.active())
    found = Diagnosis(table.snapshot(), 5).root_causes()[0]
    assert f"expect {len(rows)} rows" in found.rows
    for step in found.steps:
        table.execute(step)
    table.settle()
    assert [sorted(server.rows) for server in table.servers.values()] == [rows, rows]


def risk(table, *steps):
    return Diagnosis(table.snapshot(), 5).gate.review(steps, PATH).risk


def test_a_step_that_may_fail_has_an_unknown_effect():
    assert "may be active" in risk(without_znodes(inserted("r2"), "r2"), sql("r2", DROP_R1), sql("r2", RESTORE))
    assert "is stopped" in risk(without_znodes(inserted("r1")), Step(Action.STOP, "r1"), sql("r1", RESTORE))
    assert "may be writable" in risk(inserted("r1"), Step(Action.DELETE_ZNODE, target=PATH), sql("r1", RESTORE))
    assert "may be read-only" in risk(each_lacks_inserts(), sql("r1", "ALTER TABLE db.t ATTACH PART '1_1_1_0'"))


def test_a_replica_that_is_stopped_and_dropped_takes_its_rows_along():
    assert "gives up 1 row" in risk(inserted("r1"), Step(Action.STOP, "r1"), sql("r2", DROP_R1))


def test_the_names_after_a_restore_are_unknown():
    """The restore renames 1_2_2_0 to 1_1_1_0."""
    drop = sql("r1", "ALTER TABLE db.t DROP PART '1_1_1_0'")
    assert "has renamed" in risk(without_znodes(inserted("r2", "r1")), sql("r1", RESTORE), drop)


def test_an_awaited_insert_is_no_copy_of_one_with_equal_rows():
    table = inserted()
    for replica in ("r1", "r2"):
        table.insert(replica, "1", [7])
    assert "1_2_2_0 on r2" in risk(without_znodes(table, "r2"), sql("r2", RESTORE))


def test_a_replica_that_missed_a_restore_does_not_double_the_renamed_rows():
    """r1 has renamed 1_3_3_0 to 1_1_1_0 and then lost its znodes again. r2 has been read-only throughout."""
    table = inserted("r1", "r1", "r1", "r1")
    table.settle()
    for directory in ("1_1_1_0", "1_2_2_0"):
        table.remove("r1", directory, keeps=False)
    without_znodes(table).restore("r1")
    table.merge("r1", "1", 1)
    without_znodes(table)
    attach = sql("r2", "ALTER TABLE db.t ATTACH PART '1_3_3_0'")
    assert "duplicates 1 row" in risk(table, sql("r1", RESTORE), sql("r2", RESTORE), attach)
