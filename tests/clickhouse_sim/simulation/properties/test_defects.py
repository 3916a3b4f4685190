"""An invariant makes an exception for the exact situation of a defect of ClickHouse, and for no similar one."""

import pytest

from clickhouse_sim.simulation.model.places import TableTransaction
from clickhouse_sim.simulation.properties.defects import (
    FAILED_ORIGINAL,
    MERGED_LAST_PART,
    STALE_ID,
    VANISHED_ID,
    Defects,
)
from clickhouse_sim.simulation.properties.part_holders import PartHolders
from clickhouse_sim.simulation.reports.verdict import Ending, judge
from clickhouse_sim.simulation.runners.registry import ALL_PLANS
from coordinator.core.processor import Transaction
from coordinator.core.tree import DataSet, NodeCreated, NodeDeleted
from replica.api.commands import BlockOutcome, InsertOptions, InsertStatus, PartOutcome
from replica.protocol.log_entry import EntryType, LogEntry
from replica.protocol.part_name import PartName
from replica.protocol.znodes import TableZnodes
from replica.replication.quorum.status import LastParts, QuorumStatus

PART = PartName.parse("p_1_1_0")
ID = "/t/deduplication_hashes/p_1_2"
REGISTERED = "/t/replicas/r1/parts/p_1_1_0"


def made(path, data=""):
    return NodeCreated(path, data if isinstance(data, bytes) else data.encode(), (), 0)


def logged(kind, part, **fields):
    return made("/t/log/log-0000000000", LogEntry(kind, 1, source_replica="r1", new_part=part, **fields).to_text())


SYNCHRONOUS = [logged(EntryType.GET_PART, PART, quorum=2, block_id="p_1_2"), made(ID, "p_1_1_0")]
ASYNCHRONOUS = [logged(EntryType.GET_PART, PART, quorum=2), made(ID, "p_1_1_0")]
FAILURE = made("/t/quorum/failed_parts/p_1_1_0")


def after(*transactions):
    defects, holders = Defects(), PartHolders()
    for changes in transactions:
        seen = TableTransaction.of(TableZnodes("/t"), Transaction(1, 0, tuple(changes)))
        defects.follow(seen)
        holders.follow(seen)
    return defects, holders


@pytest.mark.parametrize(
    ("history", "is_async", "original", "defect"),
    [
        ([SYNCHRONOUS, [NodeDeleted(ID)]], True, "", STALE_ID),
        ([SYNCHRONOUS, [NodeDeleted(ID)]], False, "", VANISHED_ID),
        ([SYNCHRONOUS], True, "", None),  # the id was never removed
        ([SYNCHRONOUS, [FAILURE, NodeDeleted(ID)]], False, "p_1_1_0", FAILED_ORIGINAL),
        ([SYNCHRONOUS, [FAILURE]], False, "p_1_1_0", None),  # ClickHouse would have removed this id
        ([SYNCHRONOUS, [NodeDeleted(ID)], [FAILURE]], False, "p_1_1_0", None),  # a drop
        ([ASYNCHRONOUS, [FAILURE]], True, "p_1_1_0", FAILED_ORIGINAL),
        ([ASYNCHRONOUS], True, "p_1_1_0", None),
    ],
)
def test_which_duplicates_a_defect_explains(history, is_async, original, defect):
    defects, _ = after(*history)
    part = PartOutcome("p", InsertStatus.DUPLICATE, 1, known_ids={"p_1_2": original})
    outcome = BlockOutcome(0, 1, (part,))
    left = defects.parts_to_check(InsertOptions(async_insert=is_async), outcome)
    expected = ({defect: 1}, [outcome], []) if defect else ({}, [], [part])
    assert (defects.met, defects.false_acknowledgements, left) == expected


def test_only_the_id_of_an_asynchronous_insert_is_left_to_the_operator():
    assert after(ASYNCHRONOUS, [FAILURE])[0].kept_ids == [("deduplication_hashes", "p_1_2")]
    assert after(ASYNCHRONOUS, [FAILURE], [NodeDeleted(ID)])[0].kept_ids == []
    assert after(SYNCHRONOUS, [FAILURE])[0].kept_ids == []


def test_a_status_is_orphaned_once_its_part_is_dropped_everywhere():
    status = made("/t/quorum/status", QuorumStatus(PART, 2, frozenset(["r1"])).to_text())
    insert, gone = [status, made(REGISTERED)], [NodeDeleted(REGISTERED)]
    drop = [logged(EntryType.DROP_RANGE, PartName.parse("p_0_5_999999999_999999999"))]
    histories = [[insert, drop, gone], [insert, drop], [insert, gone]]
    assert [Defects.has_orphaned_status(*after(*history)) for history in histories] == [True, False, False]


def test_a_read_may_miss_only_the_part_that_merges_the_last_quorum_part_with_later_ones():
    defects, _ = after([DataSet("/t/quorum/last_part", LastParts({"p": PART}).to_text().encode())])
    parts = [PartName.parse(name) for name in ("p_0_0_0", "p_1_1_0", "p_0_1_1", "p_2_3_1", "q_0_2_1", "p_0_2_2")]
    assert list(defects.merged_past_last_part(parts, 0)) == parts[-1:]


@pytest.mark.slow
def test_a_run_reports_the_defect_that_it_met():
    verdicts = (judge(seed, ALL_PLANS["quorums"]) for seed in range(1, 6))
    assert any(each.ending is Ending.HELD and each.report.sometimes.get(MERGED_LAST_PART) for each in verdicts)
