"""Properties of every moment: of the log's end, of clones, of merges beside inserts, of files and of quorums."""

from __future__ import annotations

from dataclasses import replace

import pytest

from clickhouse_sim.simulation.model.places import TableTransaction
from clickhouse_sim.simulation.properties import (
    acknowledged_quorum,
    clone_clears_queue,
    log_is_kept,
    merges_pass_no_lock,
    registered_is_expected,
    registered_keeps_its_files,
)
from clickhouse_sim.simulation.properties.acknowledged_quorum import AcknowledgedQuorum
from clickhouse_sim.simulation.properties.broken import PropertyBroken
from clickhouse_sim.simulation.properties.clone_clears_queue import CloneClearsQueue
from clickhouse_sim.simulation.properties.every_step import Follower
from clickhouse_sim.simulation.properties.log_is_kept import LogIsKept
from clickhouse_sim.simulation.properties.merges_pass_no_lock import MergesPassNoLock
from clickhouse_sim.simulation.properties.part_holders import PartHolders
from clickhouse_sim.simulation.properties.registered_is_expected import RegisteredIsExpected
from clickhouse_sim.simulation.properties.registered_keeps_its_files import RegisteredKeepsItsFiles
from coordinator.core.processor import Transaction
from coordinator.core.tree import Change, DataSet, NodeCreated, NodeDeleted
from replica.api.commands import BlockOutcome, InsertOptions, InsertStatus, PartOutcome
from replica.protocol.log_entry import EntryType, LogEntry
from replica.protocol.part_name import PartName
from replica.protocol.znodes import TableZnodes
from replica.replication.quorum.status import QuorumStatus

TABLE = TableZnodes("/t")
R1 = TABLE.replica("r1")
PART = PartName.parse("p_0_0_0")
QUORUM = InsertOptions(insert_quorum="2")
SUCCESS = BlockOutcome(0, 4, (PartOutcome("p", InsertStatus.STORED, 4, part_name=str(PART)),), "", 0)


def made(path: str, data: bytes | str = b"") -> NodeCreated:
    return NodeCreated(path, data.encode() if isinstance(data, str) else data, (), 0)


def entry(type: EntryType, part: str, *sources: str) -> str:
    parts = tuple(map(PartName.parse, sources))
    return LogEntry(
        type=type, create_time=1, source_replica="r2", new_part=PartName.parse(part), source_parts=parts
    ).to_text()


def follow(follower: Follower, *transactions: list[Change]) -> None:
    for zxid, changes in enumerate(transactions):
        follower.follow(TableTransaction.of(TABLE, Transaction(zxid, 0, tuple(changes))))


def broken_by(follower: Follower, *transactions: list[Change]) -> str:
    """The property that only the last transaction breaks."""
    follow(follower, *transactions[:-1])
    with pytest.raises(PropertyBroken) as broken:
        follow(follower, transactions[-1])
    return broken.value.property


BEGUN: list[Change] = [made(R1.log_pointer, "1"), made(R1.is_lost, "0")]


def test_what_a_replica_has_copied_may_be_cut_off() -> None:
    follow(LogIsKept(), BEGUN, [NodeDeleted(TABLE.log_entry("log-0000000000"))])


def test_what_it_has_not_copied_may_not_unless_it_is_lost() -> None:
    cut: list[Change] = [NodeDeleted(TABLE.log_entry("log-0000000001"))]
    assert broken_by(LogIsKept(), BEGUN, cut) == log_is_kept.NAME
    follow(LogIsKept(), BEGUN, [DataSet(R1.is_lost, b"1")], cut)


def test_a_clone_stands_behind_what_was_cut_off() -> None:
    lost: list[list[Change]] = [
        BEGUN,
        [DataSet(R1.is_lost, b"1")],
        [NodeDeleted(TABLE.log_entry("log-0000000001"))],
    ]
    assert broken_by(LogIsKept(), *lost, [DataSet(R1.is_lost, b"0")]) == log_is_kept.NAME
    follow(LogIsKept(), *lost, [DataSet(R1.log_pointer, b"2")], [DataSet(R1.is_lost, b"0")])


def test_a_clone_has_no_old_entries() -> None:
    lost: list[list[Change]] = [
        [made(R1.queue_entry("queue-0000000000"), entry(EntryType.GET_PART, "p_0_0_0"))],
        [DataSet(R1.is_lost, b"1")],
        [made(R1.queue_entry("queue-0000000001"), entry(EntryType.GET_PART, "p_0_0_0"))],
    ]
    found: list[Change] = [DataSet(R1.is_lost, b"0")]
    assert broken_by(CloneClearsQueue(), *lost, found) == clone_clears_queue.NAME
    follow(CloneClearsQueue(), *lost, [NodeDeleted(R1.queue_entry("queue-0000000000"))], found)


def test_a_merge_waits_for_locks_inside_of_it_only() -> None:
    lock = f"{TABLE.partition('p')}/block-0000000001"
    merge: list[Change] = [
        made(TABLE.log_entry("log-0000000000"), entry(EntryType.MERGE_PARTS, "p_0_2_1", "p_0_0_0", "p_2_2_0"))
    ]
    assert broken_by(MergesPassNoLock(), [made(lock)], merge) == merges_pass_no_lock.NAME
    follow(MergesPassNoLock(), [made(lock)], [NodeDeleted(lock)], merge)
    follow(MergesPassNoLock(), [made(f"{TABLE.partition('p')}/block-0000000003")], merge)


def test_a_replica_registers_what_its_queue_makes() -> None:
    registered: list[Change] = [made(R1.part("p_0_1_1"), "header")]
    merge = made(R1.queue_entry("queue-0000000001"), entry(EntryType.MERGE_PARTS, "p_0_1_1", "p_0_0_0", "p_1_1_0"))
    get = made(R1.queue_entry("queue-0000000000"), entry(EntryType.GET_PART, "p_0_0_0"))
    assert broken_by(RegisteredIsExpected(), [get], registered) == registered_is_expected.NAME
    follow(RegisteredIsExpected(), [get], [merge], registered)


def test_a_part_is_safe_when_it_is_registered() -> None:
    registered: list[Change] = [made(R1.part(str(PART)), "header")]
    unsafe = RegisteredKeepsItsFiles("data/t", lambda replica, path: path != f"data/t/{PART}")
    assert broken_by(unsafe, registered) == registered_keeps_its_files.NAME


def test_its_files_go_after_its_znode() -> None:
    files = RegisteredKeepsItsFiles("data/t", lambda replica, path: True)
    follow(files, [made(R1.part(str(PART)), "header")])
    files.moved("r1", f"data/t/{PART}", f"data/t/detached/broken_{PART}")
    files.moved("r2", f"data/t/{PART}", "")
    with pytest.raises(PropertyBroken):
        files.moved("r1", f"data/t/{PART}", f"data/t/tmp_delete_{PART}")
    follow(files, [NodeDeleted(R1.part(str(PART)))])
    files.moved("r1", f"data/t/{PART}", f"data/t/tmp_delete_{PART}")


class _Quorums:
    """The property of answers, with those who have which part; `without_files` are paths that no disk has."""

    def __init__(self) -> None:
        self.holders = PartHolders()
        self.without_files: set[tuple[str, str]] = set()
        self.invariant = AcknowledgedQuorum(
            self.holders, lambda name, part: (name, str(part)) not in self.without_files
        )

    def follow(self, *transactions: list[Change]) -> None:
        follow(self.holders, *transactions)
        follow(self.invariant, *transactions)

    def register(self, *replicas: str) -> None:
        self.follow([made(TABLE.replica(name).root) for name in replicas])

    def give(self, part: str, *replicas: str) -> None:
        self.follow([made(TABLE.replica(name).part(part)) for name in replicas])

    def broken_by(self, options: InsertOptions, outcome: BlockOutcome = SUCCESS) -> str:
        with pytest.raises(PropertyBroken) as broken:
            self.invariant.answered(options, outcome)
        assert broken.value.property == acknowledged_quorum.NAME
        return str(broken.value)


@pytest.fixture
def quorums() -> _Quorums:
    quorums = _Quorums()
    quorums.register("r1", "r2", "r3")
    return quorums


def test_a_quorum_is_told_when_its_part_does_not_wait(quorums: _Quorums) -> None:
    quorums.give(str(PART), "r1", "r2")
    status = f"{TABLE.quorum_parallel}/{PART}"
    quorums.follow([made(status, QuorumStatus(PART, 2, frozenset(["r1"])).to_text())])
    quorums.invariant.answered(InsertOptions(), SUCCESS)
    assert "its quorum is pending" in quorums.broken_by(QUORUM)
    quorums.follow([NodeDeleted(status)])
    quorums.invariant.answered(QUORUM, SUCCESS)
    quorums.follow([made(f"{TABLE.quorum_failed_parts}/{PART}")])
    assert "its quorum failed" in quorums.broken_by(QUORUM)


@pytest.mark.parametrize("parallel", [False, True])
@pytest.mark.parametrize(("asked", "number"), [("2", 2), ("auto", 2), ("3", 3)])
def test_a_success_has_as_many_holders_as_were_asked_for(
    quorums: _Quorums, asked: str, number: int, parallel: bool
) -> None:
    enough = ["r1", "r2", "r3"][:number]
    options = InsertOptions(insert_quorum=asked, insert_quorum_parallel=parallel)
    quorums.give(str(PART), *enough[:-1])
    assert f"with a quorum of {number}, but was held by {', '.join(enough[:-1])}" in quorums.broken_by(options)
    quorums.give("p_0_3_1", enough[-1])  # a bigger part has its rows
    quorums.invariant.answered(options, SUCCESS)
    quorums.without_files.add((enough[-1], "p_0_3_1"))
    quorums.broken_by(options)


def test_who_found_its_copy_destroyed_counts_only_where_disks_are_lost(quorums: _Quorums) -> None:
    lossy = AcknowledgedQuorum(quorums.holders, lambda name, part: True, disks_are_lost=True)
    quorums.give(str(PART), "r1", "r2")
    queued = made(f"{TABLE.replica('r2').queue}/queue-0000000007", entry(EntryType.GET_PART, str(PART)))
    quorums.follow([NodeDeleted(TABLE.replica("r2").part(str(PART))), queued])
    lossy.answered(QUORUM, SUCCESS)
    quorums.broken_by(QUORUM)


def test_auto_is_a_majority_of_the_registered(quorums: _Quorums) -> None:
    quorums.give(str(PART), "r1", "r2")
    quorums.invariant.answered(InsertOptions(insert_quorum="auto"), SUCCESS)
    quorums.register("r4")
    assert "with a quorum of 3" in quorums.broken_by(InsertOptions(insert_quorum="auto"))


def test_the_parts_of_duplicates_have_holders_as_well(quorums: _Quorums) -> None:
    quorums.give(str(PART), "r1", "r2")
    part = replace(SUCCESS.parts[0], duplicate_of="p_4_4_0, p_5_5_0")
    quorums.give("p_4_4_0", "r1", "r2")
    assert "part p_5_5_0 was reported as stored with a quorum of 2, but was held by no replica" in quorums.broken_by(
        QUORUM, replace(SUCCESS, parts=(part,))
    )


def test_a_response_about_a_dropped_part_may_follow_forget_partition(quorums: _Quorums) -> None:
    drop = LogEntry(
        type=EntryType.DROP_RANGE, create_time=1, source_replica="r1", new_part=PartName.drop_range("p", 3)
    )
    quorums.give(str(PART), "r1")
    quorums.follow([made(f"{TABLE.log}/log-0000000000", drop.to_text())], [NodeDeleted(R1.part(str(PART)))])
    quorums.follow([NodeDeleted(TABLE.partition("p"))])
    quorums.invariant.answered(QUORUM, SUCCESS)
    quorums.give(str(PART), "r1")  # a new part of that name needs its quorum
    quorums.broken_by(QUORUM)


def test_what_was_dropped_needs_no_holders_until_its_names_come_again(quorums: _Quorums) -> None:
    drop = LogEntry(
        type=EntryType.DROP_RANGE, create_time=1, source_replica="r1", new_part=PartName.drop_range("p", 3)
    )
    quorums.follow([made(f"{TABLE.log}/log-0000000000", drop.to_text())])
    quorums.invariant.answered(QUORUM, SUCCESS)
    quorums.follow([NodeDeleted(TABLE.partition("p"))])
    quorums.broken_by(QUORUM)
