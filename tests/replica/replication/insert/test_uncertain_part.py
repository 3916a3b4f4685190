"""The part of an insert whose commit has an unknown outcome is active at once, and checked after five minutes."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from typing import Any

import pytest

from replica.api.commands import Action, BlockOutcome, InsertStatus
from replica.api.errors import (
    ClickHouseError,
    PartIsTemporarilyLocked,
    QueryWasCancelled,
    TimeoutExceeded,
    UnexpectedZooKeeperError,
)
from replica.storage.telemetry.query_log import QUERY_START, QueryReport
from tests.replica.replication.insert.test_unknown_status import STEPS, Fault, insert
from tests.support.cluster import IMPATIENT, SESSION_SECONDS, Cluster, eventually, rows

NO_MERGES = {"max_bytes_to_merge_at_max_space_in_pool": "1"}


async def leave_uncertain_part(cluster: Cluster, kind: str = "request lost") -> None:
    """Give both replicas the rows 1, 3 and 0, then lose the commit of row 2 on r1. Its part is 0_1_1_0."""
    cluster.settings = replace(IMPATIENT, insert_keeper_max_retries=0)
    r1 = await cluster.start("r1")
    await cluster.start("r2")
    await cluster.create_table(settings=NO_MERGES)
    await r1.insert(rows(1, 3, 0))
    await cluster.settled()
    outcome = await insert(r1, Fault(cluster, STEPS["commit"], kind))
    assert outcome is not None
    assert outcome.status is InsertStatus.UNKNOWN
    assert await r1.count() == 4, "it is visible before the next session"
    await cluster.settled()


async def copies(cluster: Cluster) -> list[int]:
    await cluster.settled()
    return [(await cluster.sql("SELECT count() FROM t WHERE k = 2", name))[0][0] for name in ("r1", "r2")]


async def test_it_stays_beside_its_retry_for_five_minutes(cluster: Cluster) -> None:
    await leave_uncertain_part(cluster)
    assert (await cluster.replicas["r1"].insert(rows(2))).status is InsertStatus.STORED
    await asyncio.sleep(200)
    assert await copies(cluster) == [2, 1]
    assert (await cluster.row("r1"))["parts_to_check"] == 1
    await asyncio.sleep(100)
    assert await copies(cluster) == [1, 1]
    assert cluster.detached("r1") == ["unexpected_0_1_1_0"]
    assert (await cluster.row("r1"))["parts_to_check"] == 0


@pytest.mark.parametrize(("kind", "expected"), [("request lost", [0, 0]), ("reply lost", [1, 1])])
async def test_its_check_can_be_made_due(cluster: Cluster, kind: str, expected: list[int]) -> None:
    await leave_uncertain_part(cluster, kind)
    async with asyncio.timeout(5):
        await cluster.state("r1").resolve_uncertain_parts()
    assert await copies(cluster) == expected


async def test_it_is_neither_merged_nor_mutated_nor_dropped_alone(cluster: Cluster) -> None:
    await leave_uncertain_part(cluster)
    await cluster.replicas["r1"].insert(rows(2))
    with pytest.raises(ClickHouseError, match="Part 0_1_1_0 does not contain in snapshot"):
        await cluster.sql("OPTIMIZE TABLE t PARTITION 0 FINAL SETTINGS optimize_throw_if_noop = 1", "r1")
    with pytest.raises(PartIsTemporarilyLocked):
        await cluster.sql("ALTER TABLE t DROP PART '0_1_1_0'", "r1")
    await cluster.sql("ALTER TABLE t DELETE WHERE k = 2 SETTINGS mutations_sync = 2", "r1")
    assert await copies(cluster) == [1, 0]


@pytest.mark.parametrize(
    ("statement", "replica", "expected"),
    [
        ("OPTIMIZE TABLE t PARTITION 0 FINAL", "r2", [1, 1]),
        ("ALTER TABLE t DROP PARTITION 0", "r2", [0, 0]),
        ("TRUNCATE TABLE t", "r1", [0, 0]),
        ("SYSTEM RESTART REPLICA t", "r1", [1, 1]),
    ],
)
async def test_what_removes_it_early(cluster: Cluster, statement: str, replica: str, expected: list[int]) -> None:
    await leave_uncertain_part(cluster)
    await cluster.replicas["r1"].insert(rows(2))
    await asyncio.sleep(SESSION_SECONDS + 5)  # until then, the lock of its block number forbids a merge
    await cluster.sql(statement, replica)
    assert await copies(cluster) == expected
    await asyncio.sleep(400)
    assert await copies(cluster) == expected
    assert await cluster.lost_parts() == 0
    assert (await cluster.row("r1"))["parts_to_check"] == 0


async def start_insert_in_outage(cluster: Cluster, step: str, **options: Any) -> asyncio.Task[BlockOutcome]:
    """Start an insert of row 2 on r1, whose coordinator is unreachable from that step on."""
    r1 = await cluster.start("r1")
    await cluster.create_table()
    fault = Fault(cluster, STEPS[step], "session expired")
    cluster.loses = lambda label: fault.loses(label) or fault.happened
    inserting = asyncio.create_task(r1.insert(rows(2), **options))
    await eventually(lambda: fault.happened)
    return inserting


@pytest.mark.parametrize("async_insert", [False, True])
@pytest.mark.parametrize(
    ("step", "status", "count"), [("take a number", InsertStatus.NOT_STORED, 0), ("commit", InsertStatus.UNKNOWN, 1)]
)
async def test_max_execution_time_ends_the_retries(cluster, step, status, count, async_insert):
    limit = (("max_execution_time", "2"),)
    async with asyncio.timeout(30):
        outcome = await (await start_insert_in_outage(cluster, step, view_settings=limit, async_insert=async_insert))
    assert outcome.status is status
    assert isinstance(outcome.failure(), TimeoutExceeded)
    assert await cluster.replicas["r1"].count() == count


async def test_the_overflow_mode_break_does_not(cluster):
    limit = (("max_execution_time", "2"), ("timeout_overflow_mode", "break"))
    inserting = await start_insert_in_outage(cluster, "commit", view_settings=limit)
    await asyncio.sleep(30)
    cluster.loses = lambda label: False
    assert (await inserting).status is InsertStatus.STORED


async def test_kill_query_ends_the_retries(cluster):
    inserting = await start_insert_in_outage(cluster, "commit", query_id="q")
    queries = cluster.state("r1").server.queries
    queries.post(QueryReport(QUERY_START, "q", "", "", "", ""), None)
    queries.kill("q")
    assert isinstance((await inserting).failure(), QueryWasCancelled)
    assert await cluster.replicas["r1"].count() == 1


async def test_max_execution_time_ends_the_wait_for_a_quorum(cluster):
    r1 = await cluster.start("r1")
    await cluster.start("r2")
    await cluster.create_table()
    await cluster.stop_action("r2", Action.FETCHES)
    async with asyncio.timeout(4):
        outcome = await r1.insert(rows(2), insert_quorum="2", view_settings=(("max_execution_time", "2"),))
    assert outcome.status is InsertStatus.UNKNOWN
    assert isinstance(outcome.failure(), TimeoutExceeded)


async def test_a_quorum_insert_is_not_committed_in_a_later_session(cluster):
    r1 = await cluster.start("r1")
    await cluster.start("r2")
    await cluster.create_table()
    cluster.loses = Fault(cluster, "Multi Create,Delete,Create,Check", "request lost").loses
    outcome = await r1.insert(rows(2), insert_quorum="2")
    assert outcome.status is InsertStatus.NOT_STORED
    assert isinstance(outcome.failure(), UnexpectedZooKeeperError)
    assert await r1.count() == 0
    assert (await r1.insert(rows(2), insert_quorum="2")).status is InsertStatus.STORED
