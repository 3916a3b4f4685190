"""What operators have met with quorum inserts, as tests: refused at once, decided once, stored once."""

from __future__ import annotations

import asyncio
from collections import Counter
from dataclasses import dataclass

import pytest

from replica.api.commands import Action, BlockOutcome, DropPartition, InsertStatus, SwitchAction
from replica.api.errors import TooFewLiveReplicas, UnsatisfiedQuorumForPreviousWrite
from replica.api.rows import Scan
from replica.replication.insert.retries import KeeperRetries
from replica.replication.quorum import insert_quorum
from tests.support.cluster import IMPATIENT, ROOT, Cluster, Replica, eventually, let_run, rows

QUIET = {"merge_selecting_sleep_ms": "3600000", "max_merge_selecting_sleep_ms": "3600000"}
KNOWN = (InsertStatus.STORED, InsertStatus.DUPLICATE)


@dataclass
class LostReply:
    """The reply to r1's commit does not arrive, and r1's session ends; while `cut`, r1 reaches nobody."""

    cluster: Cluster
    number: str = ""
    cut: bool = False

    def loses(self, label: str) -> bool:
        if not label.startswith("r1 "):
            return False
        _, session, what, *rest = label.split(maxsplit=3)
        number, _, title = rest[0].partition(" ") if rest else ("", "", "")
        if what == "request" and not self.number and title.startswith("Multi Create,Delete,Create,Check,Check"):
            self.number = f"{session} {number}"
        elif what == "reply" and f"{session} {number}" == self.number:
            self.cluster.service.expire(int(session.removeprefix("s")))
            self.cut = True
            return True
        return self.cut


async def started(cluster: Cluster, *names: str) -> list[Replica]:
    replicas = [await cluster.start(name) for name in names]
    await cluster.create_table(partition_by="", settings=QUIET)
    await cluster.settled()
    return replicas


async def fetches(replica: Replica, *, stop: bool) -> None:
    await replica.server.execute(SwitchAction(Action.FETCHES, stop, "default", "t"))


async def until_known(replica: Replica, *keys: int, **options: object) -> BlockOutcome:
    """A client that tries again whenever it is not told that the rows are there."""
    while True:
        try:
            outcome = await replica.insert(rows(*keys), **options)
            if outcome.status in KNOWN:
                return outcome
        except (UnsatisfiedQuorumForPreviousWrite, TooFewLiveReplicas):
            pass
        await asyncio.sleep(0.05)


async def keys_of(replica: Replica) -> Counter[int]:
    return Counter((await replica.server.scan(Scan("default", "t"))).column("k").to_pylist())


# --- 23: a second insert while the first waits ---------------------------------------------------------------


async def test_a_second_sequential_insert_is_told_what_it_waits_for_and_can_come_again(cluster: Cluster) -> None:
    r1, r2 = await started(cluster, "r1", "r2")
    await fetches(r2, stop=True)
    options = {"insert_quorum": "2", "insert_quorum_parallel": False}
    await r1.insert(rows(1), insert_quorum_timeout=200, **options)
    with pytest.raises(UnsatisfiedQuorumForPreviousWrite, match=r"part all_0_0_0 is still waiting.*insert again"):
        await r1.insert(rows(2), **options)
    await fetches(r2, stop=False)
    assert (await until_known(r1, 2, **options)).status is InsertStatus.STORED
    assert await keys_of(r2) == Counter([1, 2])


# --- 24: a majority of nobody --------------------------------------------------------------------------------


@pytest.mark.parametrize("quorum", ["auto", "2"])
async def test_a_set_of_replicas_that_reads_as_empty_is_no_quorum(
    cluster: Cluster, quorum: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    (r1,) = await started(cluster, "r1")
    session = r1.table().state.writable_session()
    real = session.children

    async def children(path: str, *arguments: object) -> list[str]:
        return [] if path == f"{ROOT}/replicas" else await real(path, *arguments)  # type: ignore[arg-type]

    monkeypatch.setattr(session, "children", children)
    with pytest.raises(TooFewLiveReplicas, match="there are none"):
        await r1.insert(rows(1), insert_quorum=quorum)
    assert await r1.count() == 0


# --- 25: the quorum fails while its writer does not know whether it has written ------------------------------


@pytest.mark.parametrize("parallel", [False, True])
async def test_one_decides_that_a_quorum_has_failed_and_its_writer_goes_by_that(
    cluster: Cluster, parallel: bool
) -> None:
    r1, r2, r3 = await started(cluster, "r1", "r2", "r3")
    for replica in (r2, r3):
        await fetches(replica, stop=True)
    lost = LostReply(cluster)
    cluster.loses = lost.loses
    options = {"insert_quorum": "2", "insert_quorum_parallel": parallel}
    inserting = asyncio.create_task(r1.insert(rows(1), **options))
    await eventually(lambda: lost.cut and len(r3.table().state.queue) == len(r2.table().state.queue) == 1)
    for replica in (r2, r3):
        await fetches(replica, stop=False)
    await eventually(lambda: len(r3.table().state.queue) == len(r2.table().state.queue) == 0)
    session = await cluster.session()
    assert await session.children(f"{ROOT}/quorum/failed_parts") == ["all_0_0_0"]
    assert await session.children(f"{ROOT}/replicas/r1/parts") == ["all_0_0_0"]
    lost.cut = False
    outcome = await inserting
    assert outcome.status is InsertStatus.NOT_STORED
    assert "part all_0_0_0 has failed its quorum" in outcome.parts[0].error
    await cluster.writable()
    await cluster.settled()
    assert (await until_known(r1, 1, **options)).parts[0].part_name == "all_1_1_0"
    for replica in (r1, r2, r3):
        await eventually(lambda replica=replica: len(replica.table().state.store.active_parts()) == 1)
        assert await keys_of(replica) == Counter([1])
    detached = cluster.folder / "r1/data/default/t/detached"
    assert [each.name for each in detached.iterdir()] == ["noquorum_all_0_0_0"]


# --- 26: members that are only registered --------------------------------------------------------------------


async def test_a_quorum_that_cannot_be_had_fails_at_once_and_names_the_dead(cluster: Cluster) -> None:
    r1, *_ = await started(cluster, "r1", "r2", "r3", "r4")
    for ghost in ("r3", "r4"):
        await cluster.stop(ghost)
    async with asyncio.timeout(5):
        with pytest.raises(TooFewLiveReplicas, match=r"\(2\) is less than .* \(3/4\)\. Not active: r3, r4"):
            await r1.insert(rows(1), insert_quorum="auto")
    assert await r1.count() == 0


@pytest.mark.parametrize("parallel", [False, True])
async def test_a_member_that_dies_while_it_is_waited_for_ends_the_wait_and_is_named(
    cluster: Cluster, parallel: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(insert_quorum, "_LOOK_AROUND_SECONDS", 0.05)
    monkeypatch.setattr(insert_quorum, "_PATIENCE_WITH_DEAD_SECONDS", 0.5)
    r1, r2, r3 = await started(cluster, "r1", "r2", "r3")
    await fetches(r3, stop=True)
    options = {"insert_quorum": "3", "insert_quorum_parallel": parallel}
    inserting = asyncio.create_task(r1.insert(rows(1), **options))
    await eventually(lambda: len(r2.table().state.store.active_parts()) == 1)
    session, folder = await cluster.session(), "parallel" if parallel else "status"
    status = f"{ROOT}/quorum/{folder}" + ("/all_0_0_0" if parallel else "")
    while b"r2" not in (await session.get(status))[0]:
        await asyncio.sleep(0.01)
    await cluster.stop("r2")
    await asyncio.sleep(1)
    assert not inserting.done(), "r2 has it, and r3 could still fetch it"
    await cluster.stop("r3")
    async with asyncio.timeout(10):
        (part,) = (await inserting).parts
        assert part.status is InsertStatus.UNKNOWN
        assert "only r1, r2 of 3 replicas have the part" in part.error
        assert "Not active: r3." in part.error
        with pytest.raises(TooFewLiveReplicas, match="Not active: r2, r3"):
            await r1.insert(rows(1), **options)
    for name in ("r2", "r3"):
        await cluster.start(name)
    await cluster.writable()
    assert (await until_known(r1, 1, **options)).status is InsertStatus.DUPLICATE
    assert await keys_of(cluster.replicas["r3"]) == Counter([1])


async def test_a_member_that_only_restarts_is_waited_for(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(insert_quorum, "_LOOK_AROUND_SECONDS", 0.05)
    r1, r2 = await started(cluster, "r1", "r2")
    await fetches(r2, stop=True)
    inserting = asyncio.create_task(r1.insert(rows(1), insert_quorum="2"))
    await eventually(lambda: len(r2.table().state.queue) == 1)
    await cluster.stop("r2")
    await let_run()
    assert not inserting.done()
    await cluster.start("r2")
    assert (await inserting).status is InsertStatus.STORED


# --- 27: nobody knows, and it comes again --------------------------------------------------------------------


@pytest.mark.parametrize("token", ["", "mine"])
@pytest.mark.parametrize("parallel", [False, True])
async def test_what_is_unknown_can_come_again_elsewhere_and_is_there_once(
    cluster: Cluster, parallel: bool, token: str
) -> None:
    cluster.settings = IMPATIENT
    r1, r2 = await started(cluster, "r1", "r2")
    lost = LostReply(cluster)
    cluster.loses = lost.loses
    options = {
        "insert_quorum": "2",
        "insert_quorum_parallel": parallel,
        "insert_quorum_timeout": 500,
        "insert_deduplication_token": token,
    }
    outcome = await r1.insert(rows(1), **options)
    assert outcome.status is InsertStatus.UNKNOWN
    lost.cut = False
    await cluster.writable()
    await until_known(r2, 1, **options)
    await cluster.settled()
    for replica in (r1, r2):
        await eventually(lambda replica=replica: len(replica.table().state.store.active_parts()) == 1)
        assert await keys_of(replica) == Counter([1])


async def test_a_part_that_is_dropped_before_its_writer_knows_that_it_was_committed(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its quorum has ended with the drop. The replica is active by then: nobody else will put the part away there."""
    r1, r2, r3 = await started(cluster, "r1", "r2", "r3")
    for replica in (r2, r3):
        await fetches(replica, stop=True)
    dropped = asyncio.Event()

    async def wait(_: KeeperRetries) -> bool:
        return await dropped.wait()

    monkeypatch.setattr(KeeperRetries, "wait", wait)
    lost = LostReply(cluster)
    cluster.loses = lost.loses
    inserting = asyncio.create_task(r1.insert(rows(1), insert_quorum="3"))
    await eventually(lambda: lost.cut and r1.table().state.is_readonly)
    lost.cut = False
    await cluster.writable()
    await r2.server.execute(DropPartition("default", "t", "all"))
    session = await cluster.session()
    assert await session.children(f"{ROOT}/quorum/failed_parts") == ["all_0_0_0"]
    await eventually(lambda: len(r1.table().state.queue) == 1)
    dropped.set()
    outcome = await inserting
    assert outcome.status is InsertStatus.UNKNOWN
    await cluster.settled()
    for replica in (r1, r2, r3):
        assert replica.table().state.store.parts() == []
