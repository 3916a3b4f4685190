"""What a quorum insert writes, operation by operation, beside the transaction log of ClickHouse 18.16."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable

import pytest

from replica.api.commands import Action, InsertStatus, SwitchAction
from tests.conformance.clickhouse_18.histories import history
from tests.conformance.clickhouse_18.test_writes import after_start, our_writes, real_writes
from tests.conformance.clickhouse_18.version_differences import Change, comparable_quorum_write
from tests.support.cluster import ROOT, Cluster, eventually, rows

QUIET = {"merge_selecting_sleep_ms": "3600000", "max_merge_selecting_sleep_ms": "3600000"}
STATUS, PARALLEL = "/quorum/status", "/quorum/parallel/1_0_0_0"
FAILED = ("create", "/quorum/failed_parts/PART")


@pytest.fixture
async def cluster(cluster: Cluster) -> Cluster:
    for name in ("r1", "r2", "r3"):
        await cluster.start(name)
    await cluster.create_table(settings=QUIET)
    return cluster


async def fetches(cluster: Cluster, *names: str, stop: bool) -> None:
    for name in names:
        await cluster.replicas[name].server.execute(SwitchAction(Action.FETCHES, stop, "default", "t"))


def real(scenario: str) -> list[list[Change]]:
    by_server = real_writes(history(scenario)).values()
    return list(of_quorums(write for writes in by_server for write in after_start(writes)))


def ours(cluster: Cluster) -> list[list[Change]]:
    return list(
        of_quorums(write for name, each in cluster.replicas.items() for write in after_start(our_writes(each, name)))
    )


def of_quorums(writes: Iterable[tuple[Change, ...]]) -> Iterable[list[Change]]:
    for write in writes:
        if any(path.startswith("/quorum/") and op in ("create", "delete") for op, path in write):
            yield comparable_quorum_write(write)


def one(writes: list[list[Change]], wanted: Change) -> list[Change]:
    """What all writes with this operation have in common: they are equal."""
    first, *others = [write for write in writes if wanted in write]
    assert all(sorted(other) == sorted(first) for other in others)
    return first


@pytest.mark.parametrize("parallel", [False, True])
async def test_the_commit(cluster: Cluster, parallel: bool) -> None:
    """A parallel one differs in nothing but the place of its status. Each release has an order of its own."""
    await cluster.replicas["r1"].insert(rows(1), insert_quorum="2", insert_quorum_parallel=parallel)
    status = ("create", PARALLEL if parallel else STATUS)
    our_commit = one(ours(cluster), status)
    real_commit = one(real("04-quorum"), ("create", STATUS))
    renamed = [status if each == ("create", STATUS) else each for each in real_commit]
    assert sorted(our_commit) == sorted(renamed)
    first, real_first = our_commit.index(status), renamed.index(status)
    assert our_commit[first : first + 3] == renamed[real_first : real_first + 3]
    assert renamed[real_first + 1 :] == [("check", "/replicas/R/is_active"), ("check", "/replicas/R/host")]


@pytest.mark.parametrize("parallel", [False, True])
async def test_the_end_of_the_wait(cluster: Cluster, parallel: bool) -> None:
    """The same, after our look at all voters. A parallel one leaves nothing."""
    await fetches(cluster, "r3", stop=True)
    await cluster.replicas["r1"].insert(rows(1), insert_quorum="2", insert_quorum_parallel=parallel)
    real_end = one(real("04-quorum"), ("delete", STATUS))
    assert real_end == [("delete", STATUS), ("setData", "/quorum/last_part")]
    looks = [("check", "/replicas/R/parts/PART"), ("check", "/replicas/OTHER/parts/PART")]
    expected = [("delete", PARALLEL)] if parallel else real_end
    not_failed = [] if parallel else [(step, "/quorum/failed_parts/PART") for step in ("create", "delete")]
    assert one(ours(cluster), expected[0]) == [*looks, *not_failed, *expected]


@pytest.mark.parametrize("parallel", [False, True])
async def test_a_part_that_is_given_up(cluster: Cluster, parallel: bool) -> None:
    """The same, with our look at the log and at those who are active."""
    await fetches(cluster, "r1", "r2", stop=True)
    outcome = await cluster.replicas["r3"].insert(
        rows(1), insert_quorum="2", insert_quorum_parallel=parallel, insert_quorum_timeout=200
    )
    assert outcome.status is InsertStatus.UNKNOWN
    await eventually(lambda: len(cluster.replicas["r1"].table().state.queue) == 1)
    await cluster.stop("r3")
    await fetches(cluster, "r1", stop=False)
    session = await cluster.session()
    while not await session.children(f"{ROOT}/quorum/failed_parts"):
        await asyncio.sleep(0.01)
    real_end = one(real("04-quorum-failed-part"), FAILED)
    our_end = one(ours(cluster), FAILED)
    status = ("delete", PARALLEL if parallel else STATUS)
    looks = [
        (op, f"/replicas/{who}/parts/PART") for who in ("R", "OTHER") for op in ("create", "delete")
    ]  # how a look whether something is not there goes over the wire
    renamed = [status if each == ("delete", STATUS) else each for each in real_end]
    not_reached = [] if parallel else [("check", "/quorum/last_part")]
    assert sorted(our_end) == sorted([*renamed, ("check", "/log"), *looks, *not_reached])
    assert our_end[-3:] == renamed[-3:] == [status, FAILED, ("delete", "/deduplication_hashes/ID")]
