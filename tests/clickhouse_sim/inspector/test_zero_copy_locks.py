"""Entries that wait for zero-copy locks, and locks that nothing releases."""

import pytest

from clickhouse_sim.inspector.diagnosis.waits.explanations import Question
from clickhouse_sim.inspector.sources.snapshot_file import save
from tests.support.inspected import Tree, chsim, merge, records
from tests.support.znode_trees import Log, diagnose, kinds, live

MERGE = merge("all_0_0_0", "all_0_0_1")
POSTPONED = {
    "postpone_reason": "Not executing merge/mutation for the part all_0_0_1, waiting for r1 to execute it and will "
    "fetch after."
}


def table(**reported):
    """r2 has a merge, for which r1 may hold the lock."""
    return Tree().put("table_shared_id", "1-2").queue("r2", MERGE, **reported)


def locks(holder="r1", session=1, **options):
    found = Log("/zero_copy/zero_copy_s3", **options).put("1-2/all_0_0_0/blob/r1").put("3-4/all_7_7_0/blob/other")
    return found.put("1-2/all_0_0_1/part_exclusive_lock", holder, ephemeral_owner=session) if holder else found


def why(*trees, scope=""):
    (found,) = diagnose(*trees, scope=scope).explanations(Question(replica="r2"))
    return found


@pytest.mark.parametrize("scope", ["", "db.t", "/tables/01/t"])
@pytest.mark.parametrize("reported", [{}, POSTPONED])
def test_a_wait_is_followed_to_the_holder(scope, reported):
    tree = table(**reported).queue("r1", MERGE, is_currently_executing=1)
    found = why(tree, locks(), scope=scope)
    assert (found.verdict, found.cause) == ("waiting", "executing")
    assert "zero-copy lock of all_0_0_1, held for merge queue-0000000001 on r1" in found.explanation
    assert kinds(tree, locks()) == []


@pytest.mark.parametrize(
    ("tree", "lock", "state"),
    [
        (table(), locks("r9"), "is not a replica of the table"),
        (table().stop("r1"), locks(), "is not active"),
        (table().queue("r1", MERGE), locks(session=7), "now has another session"),
        (table().queue("r1", MERGE), locks(session=0), "left it as a persistent znode"),
        (table(**POSTPONED), locks(), "has no entry for the part"),
        (table(**POSTPONED), locks("r2", 2), "is not executing its entry"),
    ],
)
def test_stale_lock(tree, lock, state):
    found = why(tree, lock)
    assert (found.verdict, found.cause, found.steps) == ("stuck", "zero-copy-lock-stale", ())
    assert found.explanation.endswith(f"but {state}.")
    assert "/zero_copy/zero_copy_s3/1-2/all_0_0_1/part_exclusive_lock" in found.remedy


def test_a_stale_lock_is_reported_without_a_waiting_entry():
    idle = Tree().put("table_shared_id", "1-2")
    assert kinds(idle, locks(session=7)) == ["warning zero-copy-lock-stale r1"]
    assert kinds(idle, locks(session=7, age=5)) == []


def test_a_move_may_hold_the_lock_for_a_while():
    found = why(table(), locks(age=600))
    assert (found.verdict, found.cause) == ("waiting", "zero-copy-lock-held")


def test_a_server_that_waits_for_a_released_lock():
    assert why(table(**POSTPONED), locks("")).cause == "zero-copy-lock-gone"
    assert why(table(**POSTPONED)).cause == "other-replica-merges"  # the locks were not read


def test_locks_of_a_dropped_replica():
    idle = Tree().put("table_shared_id", "1-2")
    assert kinds(idle, locks("")) == []
    assert kinds(idle, locks("").put("1-2/all_0_0_0/blob/r9")) == ["warning zero-copy-lock-orphaned r9"]
    assert kinds(idle.put("zero_copy_s3/shared/all_0_0_0/blob/r9")) == ["warning zero-copy-lock-orphaned r9"]


def test_unreadable_locks_are_unknown():
    assert kinds(Tree().put("table_shared_id", "1-2"), locks().deny("1-2")) == ["unknown unreadable"]


def test_a_snapshot_of_a_table_has_only_its_locks(tmp_path):
    other = Tree("/tables/01/other", "other").put("table_shared_id", "3-4").put("zero_copy_s3/shared")
    save(live(table(), other, locks("r9")), tmp_path / "all")
    chsim("snapshot", "db.t", "--snapshot", tmp_path / "all", "-o", tmp_path / "one")
    assert not any(text in (tmp_path / "one").read_text() for text in ("3-4", "other"))
    assert [each["cause"] for each in records("why", "--snapshot", tmp_path / "one")] == ["zero-copy-lock-stale"]
