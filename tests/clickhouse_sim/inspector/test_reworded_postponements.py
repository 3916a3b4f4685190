"""The text of a postponement is for people: rewording it changes neither the selection nor `chsim why`."""

import pytest

from clickhouse_sim.inspector.sources.snapshot_file import save
from replica.protocol.log_entry import EntryType, LogEntry, ReplacedPart, ReplaceRange
from replica.protocol.part_name import PartName
from replica.replication.scheduling.postponement import Postponement
from replica.replication.scheduling.queue import ReplicationQueue
from replica.replication.scheduling.selection import Limits, select
from tests.support.inspected import NOW, Tree, get, merge, records

REWORDED = "See queue-0000000007 and all_9_9_0."
RANGE = "all_0_5_999999999_999999999"


def reword(monkeypatch):
    init = Postponement.__init__
    monkeypatch.setattr(
        Postponement, "__init__", lambda self, kind, blocker, text: init(self, kind, blocker, REWORDED)
    )


def drop(part):
    name = PartName.parse(part)
    kind = EntryType.DROP_RANGE if name.is_fake_drop_range else EntryType.DROP_PART
    return LogEntry(kind, NOW, "r1", new_part=name).to_text()


def replace_with(part):
    parts = (ReplacedPart(PartName.parse("all_0_0_0"), PartName.parse(part), "AB"),)
    replaced = ReplaceRange(PartName.parse(RANGE), "db", "source", parts)
    return LogEntry(EntryType.REPLACE_RANGE, NOW, "r1", replace_range=replaced).to_text()


# The blocker, whether it runs, and the entry that waits for it.
WAITS = {
    "same part": (get("all_1_1_0"), True, get("all_1_1_0")),
    "overlapping part": (get("all_1_2_1"), True, get("all_1_1_0")),
    "source part": (get("b_1_1_0"), True, merge("all_0_0_0", "b_1_1_0", "all_0_1_1")),
    "pending DROP_PART": (drop("all_1_2_1"), False, get("all_1_1_0")),
    "pending DROP_RANGE": (drop(RANGE), False, get("all_1_1_0")),
    "running drop": (drop("all_0_0_0"), True, drop("all_0_0_0")),
    "pending REPLACE_RANGE": (replace_with("all_7_7_0"), False, drop("all_7_7_0")),
}


@pytest.mark.parametrize("case", WAITS)
def test_why_finds_the_blocker_without_the_text(case, tmp_path, monkeypatch):
    blocker, is_running, waiting = WAITS[case]
    tree = Tree().parts("r1", "all_1_2_1").queue("r2", blocker, is_currently_executing=int(is_running))
    save(tree.queue("r2", waiting).snapshot(), tmp_path / "snapshot")
    command = ("why", "--snapshot", tmp_path / "snapshot", "--entry", "queue-0000000001")
    (answer,) = records(*command)
    assert "queue-0000000000" in answer["explanation"].partition("waits for")[2]
    reword(monkeypatch)
    assert records(*command) == [answer]


@pytest.mark.parametrize(
    ("entry", "limits"),
    [
        (get("all_1_1_0"), Limits(fetches_blocked=True)),
        (get("all_1_1_0"), Limits(fetches_executing=16)),
        (merge("all_0_0_0", "all_1_1_0", "all_0_1_1"), Limits(merges_blocked=True)),
    ],
)
def test_selection_skips_a_held_entry_without_the_text(entry, limits, monkeypatch):
    reword(monkeypatch)
    queue = ReplicationQueue()
    queued = queue.insert("queue-0", LogEntry.parse(entry))
    assert [select(queue, NOW, limits) for _ in range(3)] == [None] * 3
    assert (queued.num_postponed, queued.postpone_reason) == (1, REWORDED)
    assert select(queue, NOW, Limits()) is queued
