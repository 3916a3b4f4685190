"""A programming error fails a simulation wherever it is caught."""

from __future__ import annotations

import asyncio
import errno
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import pytest

from clickhouse_sim.ingest.gateway import DedupeGateway
from clickhouse_sim.ingest.partition_log import PartitionLog
from clickhouse_sim.simulation.harness.recording import Recording
from clickhouse_sim.simulation.model.plans import PlainPlan, Plan
from clickhouse_sim.simulation.properties.broken import PropertyBroken
from clickhouse_sim.simulation.properties.no_unhandled_exception import NAME, fail_run, run_checked
from clickhouse_sim.simulation.reports.verdict import judge, judged
from clickhouse_sim.simulation.runners.registry import ALL_PLANS, AnyPlan
from clickhouse_sim.simulation.scenarios.play import play_scenario
from clickhouse_sim.simulation.scenarios.scenario import Scenario
from clickhouse_sim.simulation.world.loop import run
from clickhouse_sim.simulation.world.tape import Tape
from coordinator.api import SessionLost
from coordinator.primitives.shielded import shielded
from replica.api.errors import Aborted, ClickHouseError, LogicalError
from replica.replication.insert.local_commit import LocalCommit
from replica.replication.log import executor
from replica.server.service.server import Server

HEALTHY = Plan(blocks_per_client=2, faults=0)


def fail_once(monkeypatch: pytest.MonkeyPatch, owner: object, name: str, error: type[Exception]) -> None:
    """Make the first call fail. A retry succeeds, so no other invariant can notice."""

    def fail(*arguments: object, **options: object) -> None:
        monkeypatch.undo()
        raise error("a bug")

    monkeypatch.setattr(owner, name, fail)


@pytest.mark.parametrize("error", [NameError, LogicalError])
@pytest.mark.parametrize(
    ("plan", "owner", "name"),
    [
        pytest.param(HEALTHY, executor, "execute", id="queue entry"),
        pytest.param(HEALTHY, Server, "execute", id="request"),
        pytest.param(PlainPlan(faults=0), LocalCommit, "_store", id="non-replicated insert"),
        pytest.param(ALL_PLANS["dedupe"], DedupeGateway, "filter_with_result", id="gateway"),
        pytest.param(ALL_PLANS["partition-log"], PartitionLog, "flush", id="broker"),
    ],
)
def test_one_error_fails_the_run(
    plan: AnyPlan, owner: object, name: str, error: type[Exception], monkeypatch: pytest.MonkeyPatch
) -> None:
    fail_once(monkeypatch, owner, name, error)
    verdict = judge(1, plan)
    assert (verdict.property, verdict.message) == (NAME, f"{error.__name__}: a bug")


def test_one_error_fails_a_scenario(monkeypatch: pytest.MonkeyPatch) -> None:
    fail_once(monkeypatch, executor, "execute", NameError)
    scenario = Scenario.parse("Title\nalice inserts block 1 into r1\neverything is done")
    verdict = judged(lambda: play_scenario(scenario, print, Recording(), Tape.replaying(())), None)
    assert (verdict.property, verdict.message) == (NAME, "NameError: a bug")


def test_a_server_must_not_exit_even_with_an_ordinary_error(monkeypatch: pytest.MonkeyPatch) -> None:
    fail_once(monkeypatch, Server, "run", Aborted)
    assert judge(1, HEALTHY).message == "Aborted: a bug"


async def failing(error: Exception) -> None:
    try:
        await asyncio.sleep(1)
    finally:
        raise error


async def gathered(error: Exception) -> None:
    await asyncio.gather(failing(error), return_exceptions=True)


async def after_another_failure(error: Exception) -> None:
    async def later() -> None:
        await asyncio.sleep(1)
        await failing(error)

    with suppress(ClickHouseError):
        await asyncio.gather(failing(Aborted("first")), later())
    await asyncio.sleep(2)


async def abandoned(error: Exception) -> None:
    with suppress(TimeoutError):
        async with asyncio.timeout(0.5):
            await shielded(asyncio.create_task(failing(error)))
    await asyncio.sleep(1)


async def during_teardown(error: Exception) -> None:
    await asyncio.wait([asyncio.create_task(failing(error))], timeout=0.5)


HIDING = [gathered, after_another_failure, abandoned, during_teardown]


@pytest.mark.parametrize("hide", HIDING)
def test_a_discarded_task_error_fails_the_run(hide: Callable[..., Any]) -> None:
    with pytest.raises(PropertyBroken, match="TypeError: a bug") as raised:
        run_checked(hide(TypeError("a bug")), Tape(1))
    assert isinstance(raised.value.__cause__, TypeError)


@pytest.mark.parametrize("hide", HIDING)
@pytest.mark.parametrize("error", [Aborted("stop"), SessionLost("lost"), OSError(errno.ENOSPC, "full")], ids=repr)
def test_errors_from_faults_pass_and_checking_changes_no_choice(hide: Callable[..., Any], error: Exception) -> None:
    checked, unchecked = Tape(1), Tape(1)
    run_checked(hide(error), checked)
    run(hide(error), unchecked)
    assert checked.draws == unchecked.draws


def test_an_ordinary_error_that_is_never_retrieved_fails_the_run() -> None:
    async def main() -> None:
        await asyncio.wait([asyncio.create_task(failing(Aborted("ignored")))])

    with pytest.raises(PropertyBroken, match="Aborted: ignored"):
        run_checked(main(), Tape(1))


def test_the_first_failure_is_the_result() -> None:
    async def main() -> None:
        fail_run(PropertyBroken("an invariant", "the cause"))
        await failing(TypeError("a consequence"))

    with pytest.raises(PropertyBroken, match="the cause"):
        run_checked(main(), Tape(1))
