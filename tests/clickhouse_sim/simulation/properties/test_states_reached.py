"""The counts of interesting states: what is one, and what only looks like it."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

import pytest

from clickhouse_sim.simulation.properties import sometimes as states
from clickhouse_sim.simulation.properties.sometimes import NAMES, Sometimes
from clickhouse_sim.simulation.world.events import Kind
from coordinator.clients.delivery import Message
from coordinator.clients.local_service import Exchange
from coordinator.core import requests as ask
from coordinator.core.codes import CreateFlag, ErrorCode
from coordinator.core.processor import Transaction
from coordinator.core.requests import Reply
from coordinator.core.tree import Change, DataSet, NodeCreated, NodeDeleted
from replica.api.commands import BlockOutcome, InsertOptions, InsertStatus, PartOutcome
from replica.api.errors import InsertWasDeduplicated, TooManyParts
from replica.definition.expression.key import Key
from replica.definition.metadata.partition import PartitionKey
from replica.protocol.log_entry import EntryType, LogEntry
from replica.protocol.part_name import PartName
from replica.protocol.znodes import TableZnodes
from replica.replication.keeper.session import SESSIONS_PATH
from replica.replication.quorum.status import QuorumStatus
from replica.storage.telemetry.part_log import PartEvent, PartEventType, TableOfEvents

TABLE = TableZnodes("/t")
LOG = "/t/log/log-0000000001"
LOCK = "/t/block_numbers/p/block-0000000001"
ID = "/t/deduplication_hashes/p_1_2"
PARTS, QUEUE = "/t/replicas/r1/parts", "/t/replicas/r1/queue/queue-0000000001"
STATUS, PARALLEL, FAILED = "/t/quorum/status", "/t/quorum/parallel/p_1_1_0", "/t/quorum/failed_parts/p_1_1_0"
SESSION = f"{SESSIONS_PATH}/0-0-0"


class Told(NamedTuple):
    """A client is told what became of its block."""

    options: InsertOptions
    outcome: BlockOutcome


class Seen(NamedTuple):
    """The world does something to somebody."""

    who: str
    what: str
    kind: Kind


Happening = Exchange | Transaction | Told | Seen | Message | PartEvent
History = Sequence[Happening]


def reached(history: History) -> dict[str, int]:
    """What the history counts as, without what it does not."""
    sometimes = Sometimes(TABLE)
    for each in history:
        match each:
            case Exchange():
                sometimes.hear(each)
            case Transaction():
                sometimes.follow(each)
            case Told():
                sometimes.answered(*each)
            case Seen():
                sometimes.see(*each)
            case Message():
                sometimes.sent(each, True)
            case PartEvent():
                sometimes.read([each])
    return {state: count for state, count in sometimes.counts.items() if count}


# --- messages ----------------------------------------------------------------------------------------------------


def asked(*operations: ask.MultiOperation, xid: int = 7, session: int = 1) -> Exchange:
    return Exchange("r1", session, "request", xid, ask.Multi(operations))


def applied(xid: int = 7) -> Exchange:
    return Exchange("r1", 1, "reply", xid, Reply(1, ErrorCode.OK, ask.MultiResults(())))


def conflict(code: ErrorCode, *operations: ask.MultiOperation) -> list[Happening]:
    """A multi that is refused for its last operation."""
    refused = ask.MultiRefused(len(operations), len(operations) - 1, code)
    return [asked(*operations), Exchange("r1", 1, "reply", 7, Reply(1, code, refused))]


def lost(kind: str, *operations: ask.MultiOperation, xid: int = 7) -> Message:
    return Message("r1", 1, kind, xid, ask.Multi(operations))


def opened(session: int = 1, client: str = "r1") -> Exchange:
    return Exchange(client, session, "opened", message=30_000)


def expired(session: int = 1, client: str = "r1") -> Exchange:
    return Exchange(client, session, "expired")


PAUSED, RESUMED = Seen("r1", "is paused", Kind.PAUSE), Seen("r1", "resumes", Kind.RESUMES)
CRASH = Seen("r1", "loses power", Kind.CRASH)
WRITES_LOG = ask.Create("/t/log/log-", b"", CreateFlag.SEQUENTIAL)
FREES_LOCK = ask.Delete(LOCK, -1)
MAKES_ID = ask.Create(ID, b"p_1_1_0")
GIVES_UP = ask.Create(FAILED, b"")
PULL = WRITES_LOG, ask.SetData("/t/log", b"", 4)
OTHER_COMMIT = ask.Create("/s/log/log-", b""), FREES_LOCK
LOST_REPLY = lost("reply", WRITES_LOG, FREES_LOCK)

# --- transactions ------------------------------------------------------------------------------------------------


def changed(*changes: Change, at_ms: int = 0) -> Transaction:
    return Transaction(1, at_ms, changes)


def made(path: str, data: str = "") -> NodeCreated:
    return NodeCreated(path, data.encode(), (), 0)


def gone(path: str) -> NodeDeleted:
    return NodeDeleted(path)


def get(part: str, source: str = "r2") -> str:
    return LogEntry(EntryType.GET_PART, 1, source_replica=source, new_part=PartName.parse(part)).to_text()


def merge(into: str) -> str:
    sources = tuple(map(PartName.parse, ("p_0_0_0", "p_1_1_0")))
    new = PartName.parse(into)
    return LogEntry(EntryType.MERGE_PARTS, 1, source_replica="r2", new_part=new, source_parts=sources).to_text()


def is_lost(value: bytes, replica: str = "r1") -> Transaction:
    return changed(DataSet(f"/t/replicas/{replica}/is_lost", value))


WAITS = QuorumStatus(PartName.parse("p_1_1_0"), 2, frozenset({"r1"})).to_text()
STORED_FOR_QUORUM = changed(made(ID, "p_1_1_0"), made(PARALLEL, WAITS))
QUORUM_REACHED, QUORUM_FAILED = changed(gone(PARALLEL)), changed(gone(PARALLEL), made(FAILED), gone(ID))

# --- answers and part logs ---------------------------------------------------------------------------------------

QUEUED = InsertOptions(async_insert=True)


def told(block_id: str, part_name: str = "0_1_1_0", options: InsertOptions = QUEUED) -> Told:
    part = PartOutcome("0", InsertStatus.STORED, 2, part_name=part_name, block_id=block_id)
    return Told(options, BlockOutcome(0, 2, (part,)))


def not_known(error: str) -> Told:
    part = PartOutcome("0", InsertStatus.UNKNOWN, 2, error=error)
    return Told(InsertOptions(insert_quorum="2"), BlockOutcome(0, 2, (part,)))


def logged(type: PartEventType, part_name: str, error: int = 0) -> PartEvent:
    table = TableOfEvents("default", "t", "", PartitionKey(Key(())))
    return PartEvent(type, 0.0, table, part_name, "p", 0.0, 1, 1, (), 0, 0, (), error, "")


# --- each state, and the nearest that are none -------------------------------------------------------------------

REACHES: dict[str, History] = {
    states.ALLOCATION_CONFLICT: conflict(ErrorCode.NODE_EXISTS, ask.CheckNotExists(ID, -1)),
    states.COMMIT_CONFLICT: conflict(ErrorCode.NODE_EXISTS, WRITES_LOG, FREES_LOCK, MAKES_ID),
    states.DUPLICATE: [logged(PartEventType.NEW_PART, "p_1_1_0", InsertWasDeduplicated.code)],
    states.WENT_TOGETHER: [told("0_a"), told("0_b")],
    states.REQUEST_LOST: [lost("request", WRITES_LOG, FREES_LOCK, MAKES_ID)],
    states.REPLY_LOST: [asked(WRITES_LOG, FREES_LOCK, MAKES_ID), applied(), LOST_REPLY],
    states.CANCELLED: conflict(ErrorCode.NO_NODE, WRITES_LOG, FREES_LOCK),
    states.GAP: [changed(gone(LOCK))],
    states.ZOMBIE: conflict(ErrorCode.BAD_VERSION, WRITES_LOG, FREES_LOCK, ask.Check(SESSION, 3)),
    states.RESUMED_DEAD: [opened(), PAUSED, expired(), RESUMED],
    states.COLLISION: conflict(ErrorCode.BAD_VERSION, WRITES_LOG, ask.SetData("/t/log", b"", 4)),
    states.COVERED: [changed(made(QUEUE, get("p_0_0_0")), made(f"{PARTS}/p_0_1_1")), changed(gone(QUEUE))],
    states.MERGE_FETCHED: [logged(PartEventType.DOWNLOAD_PART, "p_0_1_1")],
    states.FETCHED_AGAIN: [
        changed(made(f"{PARTS}/p_1_1_0")),
        changed(gone(f"{PARTS}/p_1_1_0"), made(QUEUE, get("p_1_1_0", source=""))),
    ],
    states.LOST: [is_lost(b"1"), is_lost(b"1")],
    states.CLONED: [is_lost(b"1"), is_lost(b"0"), is_lost(b"0")],
    states.LEFT: [is_lost(b"1"), changed(gone("/t/replicas/r1"))],
    states.GIVEN_UP: [changed(DataSet("/t/lost_part_count", b"1"))],
    states.TRIMMED: [changed(gone(LOG))],
    states.QUORUM_LATE: [STORED_FOR_QUORUM, changed(gone(PARALLEL), at_ms=5001)],
    states.QUORUM_FAILED: [STORED_FOR_QUORUM, QUORUM_FAILED],
    states.QUORUM_HOPELESS: [not_known("only r1 of 2 replicas have the part, and too few others are left")],
    states.UNCERTAIN: [not_known("Query was cancelled. The part is visible on this replica")],
    states.QUORUM_PENDING: [STORED_FOR_QUORUM, *conflict(ErrorCode.NODE_EXISTS, MAKES_ID)],
    states.QUORUM_KEPT: conflict(ErrorCode.BAD_VERSION, GIVES_UP, ask.Check("/t/replicas/r1/is_active", 1)),
    states.BACK_AFTER_FAILURE: [STORED_FOR_QUORUM, QUORUM_FAILED, changed(made(ID, "p_3_3_0"))],
}
"""A history that reaches each of the states once; two states are only told at the end."""

AT_THE_END = {states.FORGOTTEN, states.QUORUM_UNREACHABLE}

NEAR: dict[str, Sequence[History]] = {
    states.UNCERTAIN: [[not_known("Timeout while waiting for quorum")]],
    states.ALLOCATION_CONFLICT: [
        [asked(ask.CheckNotExists(ID, -1)), applied()],
        conflict(ErrorCode.NODE_EXISTS, ask.CheckNotExists("/t/replicas/r1/host", -1)),
        conflict(ErrorCode.NODE_EXISTS, ask.CheckNotExists("/s/deduplication_hashes/p_1_2", -1)),
        REACHES[states.COMMIT_CONFLICT],
    ],
    states.COMMIT_CONFLICT: [
        [asked(WRITES_LOG, FREES_LOCK, MAKES_ID), applied()],
        conflict(ErrorCode.NODE_EXISTS, WRITES_LOG, FREES_LOCK, ask.Create(f"{PARTS}/p_1_1_0", b"")),
        conflict(ErrorCode.NO_NODE, WRITES_LOG, FREES_LOCK, MAKES_ID),
        REACHES[states.ALLOCATION_CONFLICT],
    ],
    states.DUPLICATE: [
        [logged(PartEventType.NEW_PART, "p_1_1_0")],
        [logged(PartEventType.NEW_PART, "p_1_1_0", TooManyParts.code)],
    ],
    states.WENT_TOGETHER: [
        [told("0_a"), told("0_a"), told("0_c", "0_2_2_0")],
        [told("0_a", options=InsertOptions()), told("0_b", options=InsertOptions())],
    ],
    states.REQUEST_LOST: [[lost("request", *PULL)], [lost("request", FREES_LOCK)], [LOST_REPLY]],
    states.REPLY_LOST: [
        [*conflict(ErrorCode.NO_NODE, WRITES_LOG, FREES_LOCK), LOST_REPLY],
        [asked(*PULL), applied(), lost("reply", *PULL)],
        [asked(*OTHER_COMMIT), applied(), lost("reply", *OTHER_COMMIT)],
        [asked(WRITES_LOG, FREES_LOCK), applied(), lost("reply", WRITES_LOG, FREES_LOCK, xid=8)],
        [asked(WRITES_LOG, FREES_LOCK, session=2), LOST_REPLY],
        [LOST_REPLY],
    ],
    states.CANCELLED: [
        [asked(WRITES_LOG, FREES_LOCK), applied()],
        conflict(ErrorCode.NO_NODE, ask.Delete(QUEUE, -1)),
        conflict(ErrorCode.BAD_VERSION, FREES_LOCK),
    ],
    states.GAP: [[changed(made(LOG, get("p_1_1_0")), gone(LOCK))], [changed(gone("/t/block_numbers/p"))]],
    states.ZOMBIE: [
        conflict(ErrorCode.NO_NODE, ask.Check(SESSION, 3)),
        conflict(ErrorCode.BAD_VERSION, ask.Check("/t/log", 3)),
        conflict(ErrorCode.BAD_VERSION, ask.SetData(SESSION, b"", 3)),
    ],
    states.RESUMED_DEAD: [
        [opened(), PAUSED, RESUMED],
        [opened(), expired(), PAUSED, RESUMED],
        [opened(), PAUSED, RESUMED, expired()],
        [opened(), opened(2, "r2"), PAUSED, expired(2, "r2"), RESUMED],
        [opened(), PAUSED, expired(), CRASH, RESUMED],
    ],
    states.COLLISION: [
        conflict(ErrorCode.BAD_VERSION, ask.SetData("/t/alter_partition_version", b"", 4)),
        conflict(ErrorCode.BAD_VERSION, ask.Check("/t/log", 4)),
        [asked(WRITES_LOG, ask.SetData("/t/log", b"", 4)), applied()],
    ],
    states.COVERED: [
        [changed(made(QUEUE, get("p_0_0_0")), made(f"{PARTS}/p_0_0_0")), changed(gone(QUEUE))],
        [changed(made(QUEUE, get("p_0_0_0")), made("/t/replicas/r2/parts/p_0_1_1")), changed(gone(QUEUE))],
        [changed(made(QUEUE, get("p_0_0_0")), made(f"{PARTS}/p_1_2_1")), changed(gone(QUEUE))],
        [changed(made(QUEUE, merge("p_0_1_1")), made(f"{PARTS}/p_0_2_2")), changed(gone(QUEUE))],
        [changed(made(QUEUE, get("p_0_0_0")), made(f"{PARTS}/p_0_1_1"))],
    ],
    states.MERGE_FETCHED: [
        [logged(PartEventType.DOWNLOAD_PART, "p_1_1_0")],
        [logged(PartEventType.DOWNLOAD_PART, "p_0_1_1", TooManyParts.code)],
        [logged(PartEventType.MERGE_PARTS, "p_0_1_1")],
    ],
    states.FETCHED_AGAIN: [
        [changed(made(f"{PARTS}/p_1_1_0")), changed(gone(f"{PARTS}/p_1_1_0"))],
        [changed(made(f"{PARTS}/p_1_1_0")), changed(gone(f"{PARTS}/p_1_1_0"), made(QUEUE, get("p_1_1_0")))],
        [
            changed(made(f"{PARTS}/p_1_1_0")),
            changed(gone(f"{PARTS}/p_1_1_0"), made(QUEUE, get("p_2_2_0", source=""))),
        ],
        [changed(made(QUEUE, get("p_1_1_0", source="")))],
    ],
    states.LOST: [[is_lost(b"0")], [changed(made("/t/replicas/r1/is_lost", "1"))]],
    states.CLONED: [[is_lost(b"0")], [is_lost(b"1"), is_lost(b"0", "r2")], [*REACHES[states.LEFT], is_lost(b"0")]],
    states.LEFT: [[changed(gone("/t/replicas/r1/is_active"))]],
    states.GIVEN_UP: [
        [changed(made("/t/lost_part_count", "0"))],
        [changed(made(f"{PARTS}/p_1_1_0")), changed(gone(f"{PARTS}/p_1_1_0"))],
    ],
    states.TRIMMED: [[changed(made(LOG, get("p_1_1_0")))], [changed(made(QUEUE)), changed(gone(QUEUE))]],
    states.FORGOTTEN: [[changed(made(ID, "p_1_1_0")), changed(gone(ID))]],
    states.QUORUM_LATE: [
        [STORED_FOR_QUORUM, changed(gone(PARALLEL), at_ms=5000)],
        [STORED_FOR_QUORUM, changed(gone(PARALLEL), made(FAILED), at_ms=9000)],
        [STORED_FOR_QUORUM, changed(DataSet(PARALLEL, WAITS.encode()), at_ms=9000)],
    ],
    states.QUORUM_FAILED: [[STORED_FOR_QUORUM, QUORUM_REACHED], [changed(gone(FAILED))]],
    states.QUORUM_UNREACHABLE: [REACHES[states.QUORUM_FAILED]],
    states.QUORUM_HOPELESS: [[not_known("Timeout while waiting for quorum")]],
    states.QUORUM_PENDING: [
        [STORED_FOR_QUORUM, QUORUM_REACHED, *conflict(ErrorCode.NODE_EXISTS, MAKES_ID)],
        [STORED_FOR_QUORUM, *conflict(ErrorCode.NODE_EXISTS, ask.Create("/t/deduplication_hashes/p_3_4", b""))],
        [STORED_FOR_QUORUM, *conflict(ErrorCode.NO_NODE, WRITES_LOG, FREES_LOCK)],
        [changed(made(ID, "p_1_1_0")), *conflict(ErrorCode.NODE_EXISTS, MAKES_ID)],
    ],
    states.QUORUM_KEPT: [
        [asked(GIVES_UP, ask.Check("/t/replicas/r1/is_active", 1)), applied()],
        conflict(ErrorCode.NODE_EXISTS, GIVES_UP),
        conflict(ErrorCode.BAD_VERSION, WRITES_LOG, ask.Check("/t/replicas/r1/is_active", 1)),
    ],
    states.BACK_AFTER_FAILURE: [
        [STORED_FOR_QUORUM, QUORUM_FAILED, changed(made("/t/deduplication_hashes/p_3_4", "p_3_3_0"))],
        [STORED_FOR_QUORUM, QUORUM_REACHED, changed(gone(ID)), changed(made(ID, "p_3_3_0"))],
        [STORED_FOR_QUORUM, QUORUM_FAILED],
    ],
}


def test_every_state_is_looked_at() -> None:
    assert REACHES.keys() | AT_THE_END == NEAR.keys() == set(NAMES)


@pytest.mark.parametrize("state", REACHES)
def test_a_state_is_counted_once(state: str) -> None:
    assert reached(REACHES[state]).get(state) == 1


@pytest.mark.parametrize(
    ("state", "history"), [(state, history) for state, histories in NEAR.items() for history in histories]
)
def test_what_looks_like_it_is_not_counted(state: str, history: History) -> None:
    assert state not in reached(history)


def test_a_sequential_quorum_counts_as_a_parallel_one() -> None:
    assert reached([changed(made(STATUS, WAITS)), changed(gone(STATUS), at_ms=6000)]) == {states.QUORUM_LATE: 1}


def test_what_is_told_at_the_end_is_added() -> None:
    sometimes = Sometimes(TABLE)
    sometimes.count_unreachable_quorums(2)
    sometimes.left_windows(3)
    counts = {state: count for state, count in sometimes.counts.items() if count}
    assert counts == {states.QUORUM_UNREACHABLE: 2, states.FORGOTTEN: 3}


def test_a_tree_that_is_removed_reaches_nothing() -> None:
    sometimes = Sometimes(TABLE)
    sometimes.follow(changed(made(LOG), made(LOCK), made(ID), made(f"{PARTS}/p_0_1_1"), made(QUEUE, get("p_0_0_0"))))
    sometimes.pause()
    sometimes.follow(changed(gone(QUEUE), gone(LOG), gone(LOCK), gone(ID), gone(f"{PARTS}/p_0_1_1")))
    sometimes.begin()
    sometimes.follow(changed(made(QUEUE, get("p_0_0_0"))))
    sometimes.follow(changed(gone(QUEUE)))
    assert set(sometimes.counts.values()) == {0}
