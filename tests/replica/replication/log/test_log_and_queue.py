"""What is said of the log, the queues and the quorum, sentence by sentence: each is true here.

Where a sentence says it less exactly than it is, docs/concepts/replication.md has it, and a test beside.
"""

from __future__ import annotations

import asyncio
import contextlib
import re
from collections.abc import AsyncIterator

import pytest

from coordinator.api import Create
from replica.api.commands import Action, DropPartition, InsertStatus, OptimizeTable, RestartReplica, SwitchAction
from replica.api.errors import CannotParseText
from replica.protocol.log_entry import EntryType, LogEntry
from replica.protocol.part_name import PartName
from replica.replication.log import executor
from replica.replication.log.executor import Executor
from replica.replication.log.log_puller import LogPuller
from replica.replication.merges.assigner import MergeAssigner
from replica.replication.scheduling.queue import QueuedEntry
from tests.support.cluster import ROOT, Cluster, Replica, eventually, let_run, rows
from tests.support.idle import IdleReplica, fetch_of
from tests.support.idle_table import IdleTable, idle_table

LOG = f"{ROOT}/log"
QUEUE = f"{ROOT}/replicas/r1/queue"
QUIET = {"merge_selecting_sleep_ms": "3600000", "max_merge_selecting_sleep_ms": "3600000"}


@pytest.fixture
async def table(cluster: Cluster) -> AsyncIterator[IdleTable]:
    async with idle_table(cluster) as made:
        yield made


@pytest.fixture
def r1(table: IdleTable) -> IdleReplica:
    return table.replica


def merge_of(part: str, *sources: str) -> LogEntry:
    names = tuple(map(PartName.parse, sources))
    return LogEntry(EntryType.MERGE_PARTS, 1000, "r9", new_part=PartName.parse(part), source_parts=names)


async def log(r1: IdleReplica, *entries: LogEntry) -> None:
    for first in range(0, len(entries), 100):
        batch = entries[first : first + 100]
        await r1.session.multi([Create(f"{LOG}/log-", each.to_text().encode(), sequential=True) for each in batch])


async def pull(r1: IdleReplica) -> None:
    await LogPuller(r1.state, r1.session).pull()


@contextlib.asynccontextmanager
async def draining(r1: IdleReplica) -> AsyncIterator[None]:
    """While the queue is executed."""
    running = asyncio.create_task(Executor(r1.state, r1.session).run())
    try:
        yield
    finally:
        running.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await running


# --- the log --------------------------------------------------------------------------------------------------


async def test_the_log_is_a_directory_of_sequential_znodes_and_the_first_is_number_0(table: IdleTable) -> None:
    sent = table.replica.recorded_multis()
    for key in (2, 4):
        await table.insert(key)
    assert await table.replica.session.children(LOG) == ["log-0000000000", "log-0000000001"]
    (entry, *_) = sent[-1]
    assert isinstance(entry, Create)
    assert (entry.path, entry.sequential, entry.ephemeral) == (f"{LOG}/log-", True, False)


async def test_the_entry_is_text_that_people_can_read_with_its_version_first(table: IdleTable) -> None:
    (part,) = (await table.insert(2)).parts
    text = (await table.replica.session.get(f"{LOG}/log-0000000000"))[0].decode()
    assert re.sub(r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d", "<time>", text) == (
        f"format version: 4\ncreate_time: <time>\nsource replica: r1\nblock_id: {part.block_id}\nget\n0_0_0_0\n"
        "part_type: Compact\n"
    )


@pytest.mark.parametrize("field", ["colour: blue\n", "quorum: 2\ncolour: blue\n"])
def test_unknown_trailing_fields_are_not_skipped_but_refused(field: str) -> None:
    """What makes an upgrade work is that each entry is written in the oldest version that has its fields."""
    text = fetch_of("0_0_0_0").to_text()
    assert LogEntry.parse(text).format_version == 4
    with pytest.raises(CannotParseText, match="colour"):
        LogEntry.parse(text + field)


def test_drop_part_has_the_same_format_as_drop_range() -> None:
    for kind, name in ((EntryType.DROP_PART, "0_3_7_2"), (EntryType.DROP_RANGE, "0_0_7_999999999_999999999")):
        text = LogEntry(kind, 1000, "r9", new_part=PartName.parse(name)).to_text()
        assert text.endswith(f"\ndrop\n{name}\n")
        assert LogEntry.parse(text).type is kind


async def test_the_replicas_agree_on_what_happened_and_in_which_order(cluster: Cluster) -> None:
    async with idle_table(cluster, "r1") as one, idle_table(cluster, "r2") as two:
        for keys in (range(0, 10, 2), range(10, 20, 2)):
            await asyncio.gather(*(each.insert(key) for key in keys for each in (one, two)))
            await pull(one.replica)
        await pull(two.replica)
        session = one.replica.session
        names = await session.children(LOG)
        happened = [LogEntry.parse((await session.get(f"{LOG}/{name}"))[0].decode()) for name in names]
        assert len(happened) == 10, "a duplicate has not happened"
        for each in (one, two):
            assert [queued.entry for queued in each.replica.state.queue] == happened


# --- the queue ------------------------------------------------------------------------------------------------


async def test_a_replica_does_not_execute_the_shared_log_directly(
    r1: IdleReplica, monkeypatch: pytest.MonkeyPatch
) -> None:
    executed: list[str] = []

    async def execute(_state: object, _session: object, queued: QueuedEntry) -> bool:
        executed.append(queued.new_part_name)
        return True

    monkeypatch.setattr(executor, "execute", execute)
    await log(r1, fetch_of("0_0_0_0"))
    async with draining(r1):
        r1.state.queue_changed.set()
        await let_run()
        assert executed == []
        await pull(r1)
        await eventually(lambda: executed == ["0_0_0_0"])


async def test_the_copy_is_a_persistent_sequential_create_in_the_replicas_own_queue(r1: IdleReplica) -> None:
    await log(r1, fetch_of("0_0_0_0"))
    sent = r1.recorded_multis()
    await pull(r1)
    (copy,) = [each for each in sent[0] if isinstance(each, Create)]
    assert (copy.path, copy.sequential, copy.ephemeral) == (f"{QUEUE}/queue-", True, False)


async def test_what_is_executed_leaves_the_own_queue_what_cannot_be_stays_and_the_log_keeps_both(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def execute(_state: object, _session: object, queued: QueuedEntry) -> bool:
        if queued.new_part_name == "0_0_0_0":
            raise OSError("not now")
        return True

    monkeypatch.setattr(executor, "execute", execute)
    async with idle_table(cluster, "r1") as one, idle_table(cluster, "r2") as two:
        await log(one.replica, fetch_of("0_0_0_0"), fetch_of("0_1_1_0"))
        for each in (one, two):
            await pull(each.replica)
        session = one.replica.session
        async with draining(one.replica):
            async with asyncio.timeout(20):
                while await session.children(QUEUE) != ["queue-0000000000"]:
                    await asyncio.sleep(0.01)
        assert len(await session.children(f"{ROOT}/replicas/r2/queue")) == 2
        assert len(await session.children(LOG)) == 2


async def test_a_replica_that_was_away_catches_up_with_dozens_of_round_trips_instead_of_thousands(
    r1: IdleReplica,
) -> None:
    await log(r1, *(fetch_of(f"0_{n}_{n}_0") for n in range(1000)))
    before = r1.session.round_trips.copy()
    await pull(r1)
    trips = r1.session.round_trips - before
    assert len(r1.state.queue) == 1000
    assert trips["multi"] == len([1, 2, 4, 8, 16, 32, 64]) + 9
    assert trips.total() < 40


async def test_one_bad_merge_goes_to_the_back_and_is_retried_while_the_rest_of_the_queue_drains(
    r1: IdleReplica, monkeypatch: pytest.MonkeyPatch
) -> None:
    is_bad, gate = True, asyncio.Event()

    async def execute(_state: object, _session: object, queued: QueuedEntry) -> bool:
        if queued.entry.type is EntryType.GET_PART:
            await gate.wait()
        elif is_bad:
            raise OSError("a bad merge")
        return True

    monkeypatch.setattr(executor, "execute", execute)
    await log(r1, merge_of("0_0_1_1"), *(fetch_of(f"1_{n}_{n}_0") for n in range(40)))
    await pull(r1)
    queue = r1.state.queue
    merge = next(iter(queue))
    async with draining(r1):
        await eventually(lambda: merge.last_exception == "a bad merge")
        waiting = [queued for queued in queue if queued is merge or not queued.currently_executing]
        assert waiting[-1] is merge
        assert len(waiting) > 1
        gate.set()
        await eventually(lambda: list(queue) == [merge])
        await eventually(lambda: merge.num_tries > 2)
        is_bad = False
        await eventually(lambda: len(queue) == 0)


# --- virtual parts --------------------------------------------------------------------------------------------


async def test_virtual_parts_are_current_parts_and_the_queue_computed_and_not_observed(r1: IdleReplica) -> None:
    await log(r1, fetch_of("0_0_0_0"), fetch_of("0_1_1_0"), merge_of("0_0_1_1", "0_0_0_0", "0_1_1_0"))
    await pull(r1)
    queue = r1.state.queue
    assert (list(map(str, queue.virtual_parts)), list(queue.current_parts)) == (["0_0_1_1"], [])
    assert r1.state.store.active_parts() == []
    for queued in list(queue):
        queue.remove(queued)
        expected = queue.current_parts.copy()
        for waiting in queue:
            for part in waiting.entry.virtual_parts:
                expected.add(part)
        assert list(expected) == list(queue.virtual_parts)
    assert list(map(str, queue.current_parts)) == ["0_0_1_1"]


async def test_current_parts_are_not_the_parts_on_the_disk_once_a_bigger_part_was_fetched(cluster: Cluster) -> None:
    r1, r2 = [await cluster.start(name) for name in ("r1", "r2")]
    await cluster.create_table(partition_by="", settings=QUIET)
    for action in (Action.REPLICATION_QUEUES, Action.MERGES):
        await r2.server.execute(SwitchAction(action, stop=True))
    for key in (1, 2):
        await r1.insert(rows(key))
    await r1.server.execute(OptimizeTable("default", "t", final=True))
    queue = r2.table().state.queue
    await eventually(lambda: len(queue) == 3)
    session = await cluster.session()
    for part in ("all_0_0_0", "all_1_1_0"):
        await session.delete(f"{ROOT}/replicas/r1/parts/{part}")
    await r2.server.execute(SwitchAction(Action.REPLICATION_QUEUES, stop=False))
    await eventually(lambda: len(queue) == 1)
    assert await r2.active_parts() == ["all_0_1_1"]
    assert list(map(str, queue.current_parts)) == ["all_0_0_0", "all_1_1_0"]
    assert list(map(str, queue.virtual_parts)) == ["all_0_1_1"]


async def test_whether_a_merge_is_worthwhile_is_decided_without_talking_to_anybody_and_then_it_is_asked(
    cluster: Cluster,
) -> None:
    """'Without talking to anybody' is true of the first look: blocks that are being inserted no queue knows."""
    async with idle_table(cluster, merge_selector_base="2") as table:
        r1 = table.replica
        assigner = MergeAssigner(r1.state, r1.session, LogPuller(r1.state, r1.session))
        await table.insert(2)
        await pull(r1)
        before = r1.session.round_trips.copy()
        await assigner._look_for_merge()
        assert r1.session.round_trips == before
        for key in range(4, 24, 2):
            await table.insert(key)
        await pull(r1)
        before = r1.session.round_trips.copy()
        await assigner._look_for_merge()
        assert r1.session.round_trips - before
        assert len(await r1.session.children(LOG)) == 12


# --- what follows from it -------------------------------------------------------------------------------------


async def test_any_entry_may_be_executed_twice_and_the_second_time_is_a_no_op(cluster: Cluster) -> None:
    """The znode of an entry that was executed comes back, as after a crash before its removal."""
    replicas = [await cluster.start(name) for name in ("r1", "r2")]
    await cluster.create_table(settings=QUIET)
    session = await cluster.session()

    async def everything() -> list[object]:
        await cluster.settled()
        registered = [await session.children(f"{ROOT}/replicas/{name}/parts") for name in ("r1", "r2")]
        return [
            registered,
            [await each.active_parts() for each in replicas],
            [await each.count() for each in replicas],
        ]

    async def again() -> None:
        text, _ = await session.get(f"{LOG}/{(await session.children(LOG))[-1]}")
        before = await everything()
        for name, replica in zip(("r1", "r2"), replicas, strict=True):
            await session.create(f"{ROOT}/replicas/{name}/queue/queue-", text, sequential=True)
            await replica.server.execute(RestartReplica("default", "t"))
        await cluster.writable()
        assert await everything() == before

    for key in (1, 2, 4):
        await replicas[0].insert(rows(key))
        await again()
    await replicas[0].server.execute(OptimizeTable("default", "t", partition="0", final=True))
    await again()
    await replicas[0].server.execute(DropPartition("default", "t", partition="0", alter_sync=2))
    await again()
    assert await everything() == [[["1_0_0_0"]] * 2, [["1_0_0_0"]] * 2, [1, 1]]


@pytest.mark.parametrize("away", ["r1", "r2"])
async def test_no_replica_decides_what_the_others_do_whoever_is_away(cluster: Cluster, away: str) -> None:
    for name in ("r1", "r2"):
        await cluster.start(name)
    await cluster.create_table(partition_by="", settings=QUIET)
    await cluster.stop(away)
    (other,) = cluster.replicas.values()
    for key in (1, 2):
        assert (await other.insert(rows(key))).status is InsertStatus.STORED
    await other.server.execute(OptimizeTable("default", "t", final=True))
    assert await other.active_parts() == ["all_0_1_1"]
    back = await cluster.start(away)
    await cluster.writable()
    await eventually(lambda: [str(part.name) for part in back.table().state.store.active_parts()] == ["all_0_1_1"])
    assert await back.count() == 2


# --- the quorum -----------------------------------------------------------------------------------------------


async def in_quorum(cluster: Cluster, count: int) -> list[Replica]:
    """So many replicas, of which all but the first fetch nothing for now."""
    replicas = [await cluster.start(f"r{number + 1}") for number in range(count)]
    await cluster.create_table(partition_by="", settings=QUIET)
    for replica in replicas[1:]:
        await replica.server.execute(SwitchAction(Action.FETCHES, stop=True))
    return replicas


async def test_without_insert_quorum_an_insert_succeeds_with_its_part_on_one_disk(cluster: Cluster) -> None:
    r1, r2 = await in_quorum(cluster, 2)
    assert (await r1.insert(rows(1))).status is InsertStatus.STORED
    assert (await r1.count(), await r2.count()) == (1, 0)


async def test_each_replica_with_the_part_adds_itself_to_the_quorum_and_the_last_one_ends_it_and_wakes_the_waiter(
    cluster: Cluster,
) -> None:
    r1, r2, r3 = await in_quorum(cluster, 3)
    session = await cluster.session()
    waiting = asyncio.create_task(r1.insert(rows(1), insert_quorum="3", insert_quorum_parallel=False))

    async def status() -> str:
        return (await session.get(f"{ROOT}/quorum/status"))[0].decode()

    async with asyncio.timeout(20):
        while await session.exists(f"{ROOT}/quorum/status") is None:
            await asyncio.sleep(0.01)
        assert (await status()).endswith("actual_number_of_replicas: 1\nreplicas:\nr1\n")
        await r2.server.execute(SwitchAction(Action.FETCHES, stop=False))
        while not (await status()).endswith("actual_number_of_replicas: 2\nreplicas:\nr1\nr2\n"):
            await asyncio.sleep(0.01)
    assert not waiting.done()
    await r3.server.execute(SwitchAction(Action.FETCHES, stop=False))
    assert (await waiting).status is InsertStatus.STORED
    assert await session.exists(f"{ROOT}/quorum/status") is None
    assert [await each.count() for each in (r1, r2, r3)] == [1, 1, 1]


@pytest.mark.parametrize("parallel", [False, True])
async def test_the_quorum_znode_is_made_by_the_commit_multi_that_writes_the_log_entry(
    cluster: Cluster, parallel: bool
) -> None:
    r1, _ = await in_quorum(cluster, 2)
    await r1.insert(rows(1), insert_quorum="2", insert_quorum_parallel=parallel, insert_quorum_timeout=1)
    session = await cluster.session()
    path = f"{ROOT}/quorum/parallel/all_0_0_0" if parallel else f"{ROOT}/quorum/status"
    (_, quorum), (_, entry) = await session.get(path), await session.get(f"{LOG}/log-0000000000")
    assert quorum.czxid == entry.czxid


async def test_only_of_sequential_quorums_the_next_one_waits_for_the_one_before(cluster: Cluster) -> None:
    r1, _ = await in_quorum(cluster, 2)
    for key in (1, 2):
        outcome = await r1.insert(rows(key), insert_quorum="2", insert_quorum_timeout=1)
        assert outcome.status is InsertStatus.UNKNOWN
    session = await cluster.session()
    assert await session.children(f"{ROOT}/quorum/parallel") == ["all_0_0_0", "all_1_1_0"]
