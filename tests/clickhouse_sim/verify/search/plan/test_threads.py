"""A program with threads gets alike cells only from reactions to one fault, and the verdict of `--exhaustive`."""

import asyncio
import uuid
from itertools import cycle, product

import pytest

from clickhouse_sim.verify.coverage import Verdict
from replica.api.errors import ClickHouseError
from tests.clickhouse_sim.verify.constructed import verified
from tests.clickhouse_sim.verify.search.plan.test_prediction import OF_INSERTS, cells, fired, retried, signal_of


@pytest.fixture
def verify(monkeypatch):
    return lambda program, **options: verified(monkeypatch, program, **options)[0]


async def send(session, table, number, *, skips=None, renews=None):
    """Insert a batch after an idle read, as a client that describes the table does. A retry follows a backoff."""
    token = str(number)
    while True:
        try:
            await session.version()
            return await session.insert(table, [number], token)
        except ClickHouseError as error:
            if signal_of(error) == skips:
                return None
            if signal_of(error) == renews:
                token = uuid.uuid4().hex
        for _ in range(20):  # the other threads overtake it
            await asyncio.sleep(0)


def writers(tables, careless=(), **mistake):
    """Return a program with a thread of three batches for each table. The batch 12 is the last of the second one."""

    async def write(session, thread, table):
        for number in range(10 * thread, 10 * thread + 3):
            await send(session, table, number, **(mistake if number in careless else {}))

    async def program(session):
        await asyncio.gather(*(write(session, thread, table) for thread, table in enumerate(tables)))

    return program


OWN_TABLES, ONE_TABLE = ("hits", "visits"), ("hits", "hits")
FIRST_THREAD, ITS_LAST_BATCH, LAST_BATCH_OF_ALL = (0, 1, 2), (2,), (12,)
LAYOUTS = list(product((OWN_TABLES, ONE_TABLE), (FIRST_THREAD, ITS_LAST_BATCH, LAST_BATCH_OF_ALL)))


def verdicts(verify, program, **options):
    """Return those of the default plan and of the exhaustive one."""
    return [verify(program, fail_fast=True, exhaustive=wanted, **options).verdict for wanted in (False, True)]


@pytest.mark.parametrize("tables", [OWN_TABLES, ONE_TABLE], ids=str)
@pytest.mark.slow
def test_threads_that_retry_every_error_share_their_runs(verify, tables):
    report, complete = verify(writers(tables)), verify(writers(tables), exhaustive=True)
    assert report.passed
    assert complete.passed
    assert cells(report) == cells(complete)
    alike = cells(report, lambda row: row.alike == "lost-response")
    assert {("proxy-504-after", "inserts", number) for number in range(1, 7)} <= alike
    assert report.executions < complete.executions


@pytest.mark.parametrize(("signal", "layout"), list(zip(OF_INSERTS, cycle(LAYOUTS))), ids=str)
@pytest.mark.slow
def test_an_error_that_one_thread_skips_is_found(verify, signal, layout):
    assert verdicts(verify, writers(*layout, skips=signal)) == [Verdict.LOST] * 2


@pytest.mark.parametrize(("signal", "layout"), list(zip(cycle([159, 394, 503, 504]), LAYOUTS)), ids=str)
@pytest.mark.slow
def test_a_new_token_that_one_thread_takes_after_one_error_is_found(verify, signal, layout):
    assert verdicts(verify, writers(*layout, renews=signal)) == [Verdict.DUPLICATED] * 2


@pytest.mark.slow
def test_a_new_token_after_an_error_without_effect_is_right(verify):
    assert verdicts(verify, writers(ONE_TABLE, ITS_LAST_BATCH, renews=202)) == [Verdict.EXACTLY_ONCE] * 2


@pytest.mark.parametrize(
    ("mistake", "verdict"), [({"skips": 252}, Verdict.LOST), ({"renews": 504}, Verdict.DUPLICATED)], ids=str
)
@pytest.mark.slow
def test_a_thread_that_gets_no_probe_of_its_own_is_compared_with_its_site(verify, mistake, verdict):
    """The probes go to the last batches of the other two."""
    assert verdicts(verify, writers(("hits",) * 3, ITS_LAST_BATCH, **mistake)) == [verdict] * 2


def test_threads_whose_batches_cannot_be_told_apart_get_no_alike_errors(verify):
    async def program(session):
        await asyncio.gather(*(retried(session.insert, "hits", [1], uuid.uuid4().hex) for _ in range(3)))

    report = verify(program)
    assert cells(report, lambda row: row.fault == "proxy-504-after" and row.verdict is Verdict.EXACTLY_ONCE)
    assert not cells(report, lambda row: row.alike and row.fault.startswith("proxy"))


def test_threads_that_only_resend_need_one_sweep_of_lost_responses(monkeypatch):
    _, runs = verified(monkeypatch, writers(OWN_TABLES))
    sweeps = [seen for seen in runs if fired([seen]) == {"lost-response"} and not seen.conditions.variant]
    assert [len(seen.hits) for seen in sweeps] == [6]


@pytest.mark.parametrize("signal", [252, 319, 503])
@pytest.mark.parametrize("careless", range(2))
def test_a_batch_that_only_the_error_of_another_thread_brings_back_is_found(verify, careless, signal):
    """The job is repeated as a whole, which looks like a retry by each thread if both have had an error."""

    async def insert(session, thread):
        try:
            await session.insert(OWN_TABLES[thread], [thread])
        except ClickHouseError as error:
            if (thread, signal_of(error)) != (careless, signal):
                raise

    async def program(session):
        while any(await asyncio.gather(insert(session, 0), insert(session, 1), return_exceptions=True)):
            pass

    assert verdicts(verify, program) == [Verdict.LOST] * 2


@pytest.mark.parametrize("more_input", ["", "true"])
def test_the_ends_of_a_shared_loop_run_alone(monkeypatch, more_input):
    """In a sweep, one thread's repetition of the job could bring back what another has skipped."""
    _, runs = verified(monkeypatch, writers(ONE_TABLE), more_input=more_input, restart=False)
    schedules = {",".join(map(str, seen.conditions.schedule)) for seen in runs}
    assert {"lost-request@insert:1", "lost-request@insert:6"} <= schedules


@pytest.mark.slow
def test_a_limit_on_the_restarts_of_threads_is_found(verify):
    async def insert(session, table):
        session.files[table] = session.files.get(table, 0) + 1
        if session.files[table] <= 5:
            await session.insert(table, [1])
        session.files[table] = 0

    async def program(session):
        errors = await asyncio.gather(*(insert(session, table) for table in OWN_TABLES), return_exceptions=True)
        for error in filter(None, errors):
            raise error

    assert verdicts(verify, program, restart=True) == [Verdict.LOST] * 2
