"""Quorum inserts in a small cluster: who writes which znode when, how the wait ends, and what readers see."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

import pytest

from coordinator.api import Check, Create, Delete, MultiFailed, Operation, Result
from replica.api.commands import (
    Action,
    BlockOutcome,
    DropPart,
    DropPartition,
    InsertOptions,
    InsertStatus,
    OptimizeTable,
    SwitchAction,
)
from replica.api.errors import (
    BadArguments,
    ClickHouseError,
    NotImplementedInModel,
    ReplicaIsNotInQuorum,
    TooFewLiveReplicas,
    UnsatisfiedQuorumForPreviousWrite,
)
from replica.api.rows import Scan
from replica.protocol.part_name import PartName
from replica.replication.operations.fetch_again import fetch_again
from replica.replication.quorum.failure import give_up_quorum
from replica.replication.quorum.insert_quorum import asked_quorum
from replica.replication.quorum.pending import pending_quorum
from replica.storage.runtime.environment import PartFiles, PartRequest
from tests.support.cluster import ROOT, Cluster, Replica, eventually, rows

STATUS, LAST_PART = f"{ROOT}/quorum/status", f"{ROOT}/quorum/last_part"
PARALLEL, FAILED = f"{ROOT}/quorum/parallel", f"{ROOT}/quorum/failed_parts"
QUICK = {"insert_quorum_timeout": 300}


async def started(cluster: Cluster, *names: str, **table: object) -> list[Replica]:
    replicas = [await cluster.start(name) for name in names or ("r1", "r2")]
    quiet = {"merge_selecting_sleep_ms": "3600000", "max_merge_selecting_sleep_ms": "3600000"}
    await cluster.create_table(partition_by="", settings=quiet, **table)
    return replicas


async def fetches(replica: Replica, *, stop: bool) -> None:
    await replica.server.execute(SwitchAction(Action.FETCHES, stop, "default", "t"))


def only(outcome: BlockOutcome) -> tuple[InsertStatus, str]:
    (part,) = outcome.parts
    return part.status, part.part_name


async def sequential(replica: Replica, *keys: int, quorum: str = "2", **options: object) -> BlockOutcome:
    return await replica.insert(rows(*keys), insert_quorum=quorum, insert_quorum_parallel=False, **options)


@pytest.mark.parametrize("parallel", [False, True])
async def test_success_when_both_have_the_part(cluster: Cluster, parallel: bool) -> None:
    _, r2 = replicas = await started(cluster)
    outcome = await replicas[0].insert(rows(1), insert_quorum="auto", insert_quorum_parallel=parallel)
    assert only(outcome) == (InsertStatus.STORED, "all_0_0_0")
    assert await r2.count() == 1
    session = await cluster.session()
    entry, _ = await session.get(f"{ROOT}/log/log-0000000000")
    assert b"\nall_0_0_0\npart_type: Compact\nquorum: 2\n" in entry
    assert await session.exists(STATUS) is None
    assert await session.children(PARALLEL) == []
    told = b"" if parallel else b"version: 2\nparts count: 1\nall\tall_0_0_0\n"
    assert (await session.get(LAST_PART))[0] == told


@pytest.mark.parametrize("parallel", [False, True])
async def test_the_commit_checks_that_the_replica_is_as_active_as_it_was(cluster: Cluster, parallel: bool) -> None:
    r1, r2 = await started(cluster)
    await fetches(r2, stop=True)
    outcome = await r1.insert(rows(1), insert_quorum="2", insert_quorum_parallel=parallel, **QUICK)
    assert only(outcome) == (InsertStatus.UNKNOWN, "all_0_0_0")
    session = await cluster.session()
    value, _ = await session.get(f"{PARALLEL}/all_0_0_0" if parallel else STATUS)
    assert value == (
        b"version: 1\npart_name: all_0_0_0\nrequired_number_of_replicas: 2\nactual_number_of_replicas: 1\n"
        b"replicas:\nr1\n"
    )
    quorum = asked_quorum(r1.table().state, InsertOptions(insert_quorum="2", insert_quorum_parallel=parallel))
    assert quorum is not None
    own = r1.table().state.znodes
    versions = [await session.exists(path) for path in (own.is_active, own.host)]
    if parallel:
        terms = await quorum.terms(r1.table().state.writable_session())
        create, *checks = quorum.operations(terms, r1.table().state.store.active_parts()[0].name)
        assert isinstance(create, Create)
        assert checks == [
            Check(path, stat.version) for path, stat in zip((own.is_active, own.host), versions, strict=True) if stat
        ]


async def test_too_few_are_active(cluster: Cluster) -> None:
    r1, _ = await started(cluster)
    await cluster.stop("r2")
    with pytest.raises(TooFewLiveReplicas, match=r"\(1\) is less than requested quorum \(2/2\). Not active: r2\."):
        await r1.insert(rows(1), insert_quorum="2")
    with pytest.raises(TooFewLiveReplicas, match=r"\(1\) is less than requested quorum \(3/2\)"):
        await r1.insert(rows(1), insert_quorum="3")
    assert await r1.count() == 0
    assert only(await r1.insert(rows(1), insert_quorum="1"))[0] is InsertStatus.STORED


async def test_a_majority_of_one_replica_times_out(cluster: Cluster) -> None:
    (r1,) = await started(cluster, "r1")
    assert only(await r1.insert(rows(1), insert_quorum="auto", **QUICK)) == (InsertStatus.UNKNOWN, "all_0_0_0")
    assert await r1.count() == 1


async def test_a_late_quorum_and_the_same_block_again(cluster: Cluster) -> None:
    """As in the history 04-quorum: timed out, another one refused, a plain one taken; in the end a duplicate."""
    r1, r2 = await started(cluster)
    await fetches(r2, stop=True)
    (part,) = (await sequential(r1, 1, insert_quorum_timeout=300)).parts
    assert part.status is InsertStatus.UNKNOWN
    assert "Timeout while waiting for quorum: only r1 of 2 replicas have part all_0_0_0" in part.error
    with pytest.raises(UnsatisfiedQuorumForPreviousWrite, match="part all_0_0_0 is still waiting"):
        await sequential(r1, 2)
    assert only(await r1.insert(rows(3))) == (InsertStatus.STORED, "all_1_1_0")
    assert await r1.count() == 2
    settled = await r1.server.scan(Scan("default", "t", sequential_consistency=True))
    assert settled.num_rows == 0
    await fetches(r2, stop=False)
    await cluster.settled()
    await eventually(lambda: len(r2.table().state.store.active_parts()) == 2)
    session = await cluster.session()
    assert (await session.get(LAST_PART))[0] == b"version: 2\nparts count: 1\nall\tall_0_0_0\n"
    assert only(await sequential(r1, 1)) == (InsertStatus.DUPLICATE, "all_0_0_0")


async def test_a_duplicate_waits_for_the_quorum_of_the_first(cluster: Cluster) -> None:
    r1, r2 = await started(cluster)
    await fetches(r2, stop=True)
    assert only(await r1.insert(rows(1), insert_quorum="2", **QUICK))[0] is InsertStatus.UNKNOWN
    again = asyncio.create_task(r1.insert(rows(1), insert_quorum="2"))
    assert only(await r1.insert(rows(1), insert_quorum="2", **QUICK)) == (InsertStatus.UNKNOWN, "all_0_0_0")
    assert not again.done()
    await fetches(r2, stop=False)
    assert only(await again) == (InsertStatus.DUPLICATE, "all_0_0_0")
    assert await r2.count() == 1


KINDS = {
    "none": {},
    "parallel": {"insert_quorum": "2"},
    "sequential": {"insert_quorum": "2", "insert_quorum_parallel": False},
}


@pytest.mark.parametrize(
    ("first", "retry", "status"),
    [
        ("none", "parallel", InsertStatus.DUPLICATE),
        ("none", "sequential", InsertStatus.DUPLICATE),
        ("parallel", "none", InsertStatus.DUPLICATE),
        ("parallel", "sequential", InsertStatus.DUPLICATE),
        ("sequential", "none", InsertStatus.DUPLICATE),
        ("sequential", "parallel", InsertStatus.DUPLICATE),
        ("parallel", "parallel", InsertStatus.UNKNOWN),
    ],
)
async def test_a_retry_waits_only_for_the_same_kind_of_quorum(
    cluster: Cluster, first: str, retry: str, status: InsertStatus
) -> None:
    r1, r2 = await started(cluster)
    await fetches(r2, stop=True)
    await r1.insert(rows(1), **KINDS[first], **QUICK)
    assert only(await r1.insert(rows(1), **KINDS[retry], **QUICK)) == (status, "all_0_0_0")


async def test_another_part_that_waits_is_no_matter_of_a_duplicate(cluster: Cluster) -> None:
    r1, r2 = await started(cluster)
    await r1.insert(rows(1))
    await eventually(lambda: len(r2.table().state.store.active_parts()) == 1)
    await fetches(r2, stop=True)
    await sequential(r1, 2, insert_quorum_timeout=300)
    assert only(await r1.insert(rows(1))) == (InsertStatus.DUPLICATE, "all_0_0_0")


async def test_two_sequential_ones_at_once(cluster: Cluster) -> None:
    """The second has looked before the first was committed: the commit itself refuses it."""
    r1, r2 = await started(cluster)
    await fetches(r2, stop=True)
    both = [asyncio.create_task(sequential(r1, key, insert_quorum_timeout=300)) for key in (1, 2)]
    outcomes = [await each for each in both]
    assert sorted(only(each)[0] for each in outcomes) == [InsertStatus.NOT_STORED, InsertStatus.UNKNOWN]
    (refused,) = [part for each in outcomes for part in each.parts if part.status is InsertStatus.NOT_STORED]
    assert "is still waiting" in refused.error
    assert await r1.count() == 1


@pytest.mark.parametrize("parallel", [False, True])
async def test_a_part_that_no_active_replica_has_is_given_up(cluster: Cluster, parallel: bool) -> None:
    """As in the history 04-quorum-failed-part."""
    r1, r2, r3 = await started(cluster, "r1", "r2", "r3")
    for replica in (r1, r2):
        await fetches(replica, stop=True)
    lost = await r3.insert(rows(1), insert_quorum="2", insert_quorum_parallel=parallel, **QUICK)
    assert only(lost) == (InsertStatus.UNKNOWN, "all_0_0_0")
    await cluster.stop("r3")
    for replica in (r1, r2):
        await fetches(replica, stop=False)
    await cluster.settled()
    session = await cluster.session()
    assert await session.children(FAILED) == ["all_0_0_0"]
    assert await session.exists(STATUS) is None
    assert await session.children(PARALLEL) == []
    assert await session.children(f"{ROOT}/deduplication_hashes") == []
    for replica in (r1, r2):
        queue = replica.table().state.queue
        queue.check_invariant()
        assert list(queue.virtual_parts) == []
    again = await r1.insert(rows(1), insert_quorum="2", insert_quorum_parallel=parallel)
    assert only(again) == (InsertStatus.STORED, "all_1_1_0")
    r3 = await cluster.start("r3")
    await cluster.writable()
    await cluster.settled()
    await eventually(lambda: [str(part.name) for part in r3.table().state.store.active_parts()] == ["all_1_1_0"])
    assert await session.children(f"{ROOT}/replicas/r3/parts") == ["all_1_1_0"]
    detached = [each.name for each in (cluster.folder / "r3/data/default/t/detached").iterdir()]
    assert detached == ["noquorum_all_0_0_0"]


async def test_a_fetch_that_lost_its_session_is_confirmed_under_the_next(cluster: Cluster) -> None:
    r1, r2 = await started(cluster)
    await fetches(r2, stop=True)
    waiting = asyncio.create_task(r1.insert(rows(1), insert_quorum="2"))
    session = await cluster.session()
    await eventually(lambda: len(r2.table().state.queue) == 1)
    path = f"{PARALLEL}/all_0_0_0"
    value, _ = await session.get(path)
    await session.delete(path)  # so that the fetch finds nothing to confirm
    await fetches(r2, stop=False)
    await cluster.settled()
    await waiting
    await session.create(path, value)
    await cluster.stop("r2")
    await cluster.start("r2")
    await cluster.writable()
    await eventually(lambda: not cluster.replicas["r2"].table().state.is_readonly)
    assert await session.children(PARALLEL) == []


async def test_a_name_without_the_part_does_not_count(cluster: Cluster) -> None:
    """The status says that r3 has it, which is not so: the wait goes on until another one does."""
    r1, r2, r3 = await started(cluster, "r1", "r2", "r3")
    for replica in (r2, r3):
        await fetches(replica, stop=True)
    waiting = asyncio.create_task(r1.insert(rows(1), insert_quorum="3"))
    session = await cluster.session()
    await eventually(lambda: len(r2.table().state.queue) == len(r3.table().state.queue) == 1)
    path = f"{PARALLEL}/all_0_0_0"
    value, _ = await session.get(path)
    told = value.replace(b"actual_number_of_replicas: 1", b"actual_number_of_replicas: 2") + b"r3\n"
    await session.set(path, told)
    await fetches(r2, stop=False)
    await eventually(lambda: len(r2.table().state.queue) == 0)
    assert (await session.get(path))[0].endswith(b"replicas:\nr1\nr2\n")
    assert not waiting.done()
    await fetches(r3, stop=False)
    assert only(await waiting)[0] is InsertStatus.STORED


async def test_merges_leave_the_waiting_part_alone(cluster: Cluster) -> None:
    r1, r2 = await started(cluster)
    await r1.insert(rows(1))
    await fetches(r2, stop=True)
    await sequential(r1, 2, insert_quorum_timeout=300)
    (told,) = await r1.server.execute(OptimizeTable("default", "t", final=True))
    assert told["reason"] == "Quorum insert for part all_1_1_0 is currently in progress"


async def test_readers_of_a_replica_that_lacks_the_part(cluster: Cluster) -> None:
    r1, _, r3 = await started(cluster, "r1", "r2", "r3")
    await fetches(r3, stop=True)
    assert only(await sequential(r1, 1))[0] is InsertStatus.STORED
    with pytest.raises(ReplicaIsNotInQuorum, match="all_0_0_0"):
        await r3.server.scan(Scan("default", "t", sequential_consistency=True))
    assert (await r1.server.scan(Scan("default", "t", sequential_consistency=True))).num_rows == 1
    assert await r3.count() == 0


async def test_readers_of_a_replica_that_has_the_last_part_and_lacks_one_before(cluster: Cluster) -> None:
    r1, _, r3 = await started(cluster, "r1", "r2", "r3")
    await fetches(r3, stop=True)
    await sequential(r1, 1)
    assert only(await sequential(r3, 2)) == (InsertStatus.STORED, "all_1_1_0")
    read = await r3.server.scan(Scan("default", "t", sequential_consistency=True))
    assert read.column("k").to_pylist() == [2], "as in ClickHouse, an acknowledged row is missing"


async def test_drops(cluster: Cluster) -> None:
    r1, r2 = await started(cluster)
    await sequential(r1, 1)
    with pytest.raises(NotImplementedInModel, match="last one inserted with quorum"):
        await r1.server.execute(DropPart("default", "t", "all_0_0_0"))
    await fetches(r2, stop=True)
    await sequential(r1, 2, insert_quorum_timeout=300)
    with pytest.raises(NotImplementedInModel, match="is waiting for its quorum"):
        await r1.server.execute(DropPart("default", "t", "all_1_1_0"))
    await r1.server.execute(DropPartition("default", "t", partition_id="all"))
    session = await cluster.session()
    assert (await session.get(LAST_PART))[0] == b"version: 2\nparts count: 0\n"


async def test_the_sequential_quorum_of_a_dropped_part_stays_pending(cluster: Cluster) -> None:
    r1, r2 = await started(cluster)
    await fetches(r2, stop=True)
    assert only(await sequential(r1, 1, **QUICK))[0] is InsertStatus.UNKNOWN
    await r1.server.execute(DropPartition("default", "t", partition_id="all"))
    await fetches(r2, stop=False)
    await cluster.settled()
    with pytest.raises(UnsatisfiedQuorumForPreviousWrite, match="all_0_0_0"):
        await sequential(r1, 2)


async def test_bad_values(cluster: Cluster) -> None:
    (r1,) = await started(cluster, "r1")
    with pytest.raises(BadArguments, match="insert_quorum"):
        await r1.insert(rows(1), insert_quorum="many")
    with pytest.raises(ClickHouseError, match="insert_quorum_parallel") as refusal:
        asked_quorum(r1.table().state, InsertOptions(insert_quorum="2", insert_quorum_parallel=False), is_async=True)
    assert refusal.value.code == 2


# --- what may have changed meanwhile -------------------------------------------------------------------------


@pytest.mark.parametrize("what", ["given up", "became inactive during the wait"])
async def test_the_end_of_the_wait_is_not_yet_success(cluster: Cluster, what: str) -> None:
    r1, r2 = await started(cluster)
    await fetches(r2, stop=True)
    waiting = asyncio.create_task(r1.insert(rows(1), insert_quorum="2"))
    session = await cluster.session()
    await eventually(lambda: len(r1.table().state.store.active_parts()) == 1)
    ended: list[Operation] = [Delete(f"{PARALLEL}/all_0_0_0")]
    if what == "given up":
        ended.append(Create(f"{FAILED}/all_0_0_0"))
    else:
        host = r1.table().state.znodes.host
        await session.set(host, (await session.get(host))[0])
    await session.multi(ended)
    (part,) = (await waiting).parts
    assert part.status is InsertStatus.UNKNOWN
    assert ("has failed its quorum" if what == "given up" else "became inactive during the wait") in part.error


async def given_up_by(replica: Replica) -> bool:
    state = replica.table().state
    (entry,) = [queued.entry for queued in state.queue if queued.entry.quorum]
    return await give_up_quorum(state, state.writable_session(), entry)


async def pending(cluster: Cluster) -> list[Replica]:
    """r1 alone has the part that waits; r2 has it in its queue."""
    r1, r2 = await started(cluster)
    await fetches(r2, stop=True)
    await r1.insert(rows(1), insert_quorum="2", **QUICK)
    await eventually(lambda: len(r2.table().state.queue) == 1)
    return [r1, r2]


async def test_a_part_that_an_active_replica_has_is_not_given_up(cluster: Cluster) -> None:
    _, r2 = await pending(cluster)
    assert not await given_up_by(r2)
    await cluster.stop("r1")
    assert await given_up_by(r2)
    assert not await given_up_by(r2)  # it has been decided


async def test_a_retry_whose_original_is_given_up_right_after_the_conflict_is_dropped(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    _, r2 = await pending(cluster)
    await cluster.stop("r1")
    session = r2.table().state.writable_session()
    real = session.get_many

    async def get_many(paths: Sequence[str]) -> object:
        if any("/deduplication_hashes/" in path for path in paths):
            monkeypatch.setattr(session, "get_many", real)
            assert await given_up_by(r2)
        return await real(paths)

    monkeypatch.setattr(session, "get_many", get_many)
    assert only(await r2.insert(rows(1))) == (InsertStatus.DUPLICATE, "")
    assert await r2.count() == 0


async def test_a_part_that_a_merge_has_taken_is_not_given_up(cluster: Cluster) -> None:
    r1, r2 = await pending(cluster)
    await r1.server.execute(OptimizeTable("default", "t", final=True))
    await eventually(lambda: len(r2.table().state.queue) == 2)
    await cluster.stop("r1")
    assert not await given_up_by(r2)


@pytest.mark.parametrize("what", ["comes back", "assigns a merge", "brings the part"])
async def test_whatever_happens_right_before_it_is_decided_hinders_it(
    cluster: Cluster, what: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    r1, r2 = await pending(cluster)
    own, session = r1.table().state.znodes, r2.table().state.writable_session()
    await cluster.stop("r1")
    observer, real = await cluster.session(), session.multi_checked

    async def multi_checked(operations: Sequence[Operation]) -> list[Result]:
        if what == "comes back":
            await observer.set(own.host, (await observer.get(own.host))[0])
        elif what == "assigns a merge":
            await observer.set(f"{ROOT}/log", b"")
        else:
            await observer.create(f"{ROOT}/replicas/r2/parts/all_0_0_0")
        return await real(operations)

    monkeypatch.setattr(session, "multi_checked", multi_checked)
    assert not await given_up_by(r2)
    assert await observer.children(FAILED) == []


async def test_a_part_that_failed_while_it_was_fetched_is_not_taken(cluster: Cluster) -> None:
    r1, r2 = await pending(cluster)
    session, send_part = await cluster.session(), r1.server.send_part

    async def fail_and_send(request: PartRequest) -> PartFiles:
        await session.multi([Delete(f"{PARALLEL}/all_0_0_0"), Create(f"{FAILED}/all_0_0_0")])
        return await send_part(request)

    r1.server.send_part = fail_and_send
    await fetches(r2, stop=False)
    await eventually(lambda: len(r2.table().state.queue) == 0)
    assert await session.children(f"{ROOT}/replicas/r2/parts") == []
    assert r2.table().state.store.parts() == []


async def test_a_broken_part_that_comes_again_counts_again(cluster: Cluster) -> None:
    r1, r2, r3 = await started(cluster, "r1", "r2", "r3")
    await fetches(r3, stop=True)
    waiting = asyncio.create_task(r1.insert(rows(1), insert_quorum="3"))
    await eventually(lambda: len(r2.table().state.store.active_parts()) == 1)
    state = r2.table().state
    name = state.store.active_parts()[0].name
    await state.store.detach(state.store.active_parts()[0], "broken")
    await fetches(r2, stop=True)
    await fetch_again(state, state.writable_session(), name, state.puller())
    (queued,) = state.queue
    assert queued.entry.quorum == 3
    await fetches(r3, stop=False)
    await eventually(lambda: len(r3.table().state.store.active_parts()) == 1)
    assert not waiting.done()
    await fetches(r2, stop=False)
    assert only(await waiting)[0] is InsertStatus.STORED


@pytest.mark.parametrize("end", ["reached", "failed"])
async def test_a_slow_replica_does_not_touch_the_quorum_of_the_next_part(cluster: Cluster, end: str) -> None:
    """Both have one path, and the same version."""
    r1, r2 = await started(cluster)
    await fetches(r2, stop=True)
    await sequential(r1, 1, **QUICK)
    state = r1.table().state
    session = state.writable_session()
    slow = await pending_quorum(session, state.znodes.table, PartName.parse("all_0_0_0"))
    await session.multi(getattr(slow, end)())
    assert only(await sequential(r1, 2, **QUICK)) == (InsertStatus.UNKNOWN, "all_1_1_0")
    for late in (slow.reached(), slow.failed(), slow.going_on(slow.status)):
        with pytest.raises(MultiFailed):
            await session.multi(late)


async def test_a_clone_does_not_ask_for_a_part_that_has_failed_its_quorum(cluster: Cluster) -> None:
    """Whom it clones has the part still, or its entry; fetched, its rows would be there twice."""
    _, r2 = await pending(cluster)
    await cluster.stop("r1")
    assert await given_up_by(r2)
    r3 = await cluster.start("r3")
    await r3.server.execute(r2.table().definition)
    await cluster.writable()
    assert list(r3.table().state.queue.virtual_parts) == []
