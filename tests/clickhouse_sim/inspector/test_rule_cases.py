"""Scripted states in the model that tracks each row: lag that the rule cures, and differences that it must not."""

import pytest

from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.diagnosis.remedies.steps import Step, Type
from tests.support.tracked_rows import PATH, Table

TABLE = "db", "t"
DROP_R1 = Step(Type.DROP_REPLICA_AT_PATH, "r2", name="r1", path=PATH)


def restore(replica):
    return Step(Type.RESTORE_REPLICA, replica, TABLE)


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


def one_lacks_inserts():
    return without_znodes(inserted("r2", "r2"))


def one_lacks_a_merge_of_later_inserts():
    table = inserted("r1", "r1")
    table.merge("r1", "1", 0)
    return without_znodes(table)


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
    [
        one_lacks_inserts,
        one_lacks_a_merge_of_later_inserts,
        one_lacks_a_merge_and_the_other_an_insert,
        lagging_replica_restored_first,
        rollback,
    ],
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


@pytest.mark.parametrize("kept", ["r1", "r2"])
def test_each_option_for_diverged_replicas_keeps_the_rows_of_one(kept):
    table = each_lacks_inserts()
    rows, stored = sorted(table.servers[kept].rows), table.stored()
    (found,) = Diagnosis(table.snapshot(), 5).root_causes()
    (option,) = (each for each in found.alternatives if each.condition == f"If the rows on {kept} are right")
    assert (found.steps, "gives up 2 rows" in option.risk, "expect 3 rows" in option.rows) == ((), True, True)
    for step in option.steps:
        table.execute(step)
    table.settle()
    assert [sorted(server.rows) for server in table.servers.values()] == [rows, rows]
    assert table.stored() == stored


def losses(table, *steps):
    return " ".join(Diagnosis(table.snapshot(), 5).rule.review(steps, PATH).losses)


def test_an_active_replica_cannot_be_dropped():
    table = without_znodes(inserted("r2"), "r2")
    assert "r1 is active" in losses(table, DROP_R1, restore("r2"))
    assert losses(table, Step(Type.STOP_SERVER, "r1"), DROP_R1, restore("r2")) == ""


def test_a_replica_that_is_stopped_and_dropped_takes_its_rows_along():
    table = inserted("r1")
    table.insert("r2", "2", [5])
    table.fetch("r1")
    drop = Step(Type.DROP_REPLICA_AT_PATH, "r1", name="r2", path=PATH)
    assert losses(table, Step(Type.STOP_SERVER, "r2"), drop) == ""
    assert "gives up 1 row" in losses(table, Step(Type.STOP_SERVER, "r1"), DROP_R1)


def test_an_awaited_insert_is_no_copy_of_one_with_equal_rows():
    table = inserted()
    for replica in ("r1", "r2"):
        table.insert(replica, "1", [7])
    assert "on r2 (1_2_2_0)" in losses(without_znodes(table, "r2"), restore("r2"))


def test_dropping_all_znodes_does_not_undo_an_earlier_loss():
    table, delete = without_znodes(inserted("r2"), "r2"), Step(Type.DELETE_ZNODES, path=PATH)
    assert "gives up 1 row" in losses(table, restore("r2"), delete)
    assert losses(table, delete, restore("r2")) == ""
