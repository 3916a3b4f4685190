"""The cause of a loss names the statement at which the program gave up."""

import asyncio
from contextlib import suppress

import pytest

from replica.api.errors import ClickHouseError
from tests.clickhouse_sim.verify.constructed import verified


@pytest.fixture
def verify(monkeypatch, no_clock_tick):
    return lambda program, **options: verified(monkeypatch, program, **options)[0]


def test_the_cause_of_a_loss_in_an_outage_is_no_statement_that_was_retried(verify):
    async def retried(session):
        while True:
            with suppress(ClickHouseError):
                return await session.insert("hits", [1])

    async def program(session):
        await session.insert("hits", [0])
        with suppress(ClickHouseError):
            await session.version()
        await asyncio.gather(retried(session), session.insert("hits", [2]), return_exceptions=True)

    (cause,) = (run.cause for run in verify(program, faults=("outage",), statements=(2,)).runs if run.cause)
    assert cause.explanation.startswith("The program continued without statement 4 (INSERT INTO `hits`")


def test_the_cause_of_a_loss_in_an_outage_skips_the_clients_optional_read(verify):
    async def program(session):
        await session.insert("hits", [0])
        with suppress(ClickHouseError):
            await session.version()
        await asyncio.gather(*(session.insert("hits", [number]) for number in (1, 2)), return_exceptions=True)

    (cause,) = (run.cause for run in verify(program, faults=("outage",), statements=(2,)).runs if run.cause)
    assert cause.explanation.startswith("The program continued without statement 3 (INSERT INTO `hits`")
    assert "Check the result of every thread or task." in cause.remedy


def test_the_cause_of_a_loss_in_an_outage_can_be_the_read_before_an_insert(verify):
    async def program(session):
        await session.insert("hits", [0])
        with suppress(ClickHouseError):
            await session.version()
        with suppress(ClickHouseError):
            await session.describe("hits")
            await session.insert("hits", [1])

    (cause,) = (run.cause for run in verify(program, faults=("outage",), statements=(2,)).runs if run.cause)
    assert cause.explanation.startswith("The program continued without statement 3 (DESCRIBE TABLE")


def test_a_job_that_ends_silently_after_its_last_attempt_has_ignored_an_error(verify):
    async def program(session):
        for _ in range(3):
            with suppress(ClickHouseError):
                for number in range(6):
                    await session.insert("hits", [number])
                return

    (cause,) = {run.cause for run in verify(program, faults=("lost-response",)).runs if run.cause}
    assert cause.kind == "ignored-error"
    assert cause.explanation.endswith("sent nothing more and reported no failure.")
