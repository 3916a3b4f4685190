"""The default plan runs only what the program's reactions do not predict, and finds what every cell would."""

import json
import random
import uuid

import pytest

from clickhouse_sim.verify.coverage import Verdict
from clickhouse_sim.verify.history.reactions import reactions
from clickhouse_sim.verify.reports.html_report import html_page
from clickhouse_sim.verify.reports.merging import merged, parse_part
from clickhouse_sim.verify.reports.text_report import report_lines
from replica.api.errors import ClickHouseError
from replica.api.fault_points import ConnectionDropped, ProxyError
from tests.clickhouse_sim.verify.constructed import ClientTimeout, verified

pytestmark = pytest.mark.slow

BATCHES = [[1, 2], [3, 4], [5, 6]]
CLOSED = "closed"
OF_ANY_STATEMENT = [CLOSED, 159, 202, 241, 394, 473, 502, 503, 504]
OF_INSERTS = [*OF_ANY_STATEMENT, 60, 242, 243, 252, 319, 999]


@pytest.fixture
def verify(monkeypatch):
    return lambda program, **options: verified(monkeypatch, program, **options)


def signal_of(error):
    if isinstance(error, ProxyError):
        return error.status
    return CLOSED if isinstance(error, ConnectionDropped) else error.code


async def retried(action, *arguments, skips=(), exits=()):
    while True:
        try:
            return await action(*arguments)
        except ClickHouseError as error:
            if signal_of(error) in skips:
                return []
            if signal_of(error) in exits:
                raise


async def resends(session):
    for batch in BATCHES:
        await retried(session.insert, "events", batch)


async def exits(session):
    await session.version()
    for batch in BATCHES:
        await session.insert("events", batch)


def cells(report, wanted=lambda row: True):
    rows = filter(wanted, report.coverage)
    return {(row.fault, kind, n) for row in rows for kind in ("inserts", "statements") for n in getattr(row, kind)}


def fired(runs):
    return {hit.injection.fault.name for seen in runs for hit in seen.hits}


def wrong(report):
    return {run.fault for run in report.runs if run.verdict.exit_code == 1}


def test_errors_that_are_all_retried_share_their_runs(verify):
    (report, runs), (complete, all_runs) = verify(resends), verify(resends, exhaustive=True)
    assert report.passed
    assert complete.passed
    assert cells(report) == cells(complete)
    assert report.executions == len(runs) + 2 <= 36 < complete.executions
    assert ("proxy-504-after", "inserts", 2) in cells(report, lambda row: row.alike == "lost-response")
    assert "proxy-504-after" in fired(all_runs) - fired(runs)
    assert not cells(complete, lambda row: row.alike)


def test_only_cells_whose_fault_fired_count_as_right(verify):
    report, runs = verify(exits, restart=True)
    hits = {(hit.injection.fault.name, hit.injection.position) for seen in runs for hit in seen.hits}
    right = {(fault, n) for fault, kind, n in cells(report, lambda row: not row.equivalent) if kind == "inserts"}
    assert report.passed
    assert right
    assert right <= hits


def test_a_named_fault_or_place_always_runs(verify):
    report, runs = verify(resends, faults=("lost-response", "proxy-504-after"))
    assert fired(runs) == {"lost-response", "proxy-504-after"}
    assert not cells(report, lambda row: row.alike)
    assert not cells(verify(resends, positions=(2,))[0], lambda row: row.alike)


def test_a_longer_input_needs_no_more_runs(verify):
    async def long(session):
        for number in range(30):
            await retried(session.insert, "events", [number])

    assert verify(long)[0].executions <= verify(resends)[0].executions


def test_a_program_that_exits_gets_most_probes_in_one_run_and_short_outages(verify):
    (report, runs), (complete, _) = verify(exits, restart=True), verify(exits, restart=True, exhaustive=True)
    assert report.passed
    assert report.starts == sum(seen.exit.restarts + 1 for seen in runs) + 2
    assert report.starts < 0.3 * complete.starts
    chain, *others = [len(seen.hits) for seen in runs if seen.conditions.firing.is_probe]
    assert chain == 8 + 10 + 10  # a batch fails no more often in a row than in an outage
    assert len(others) <= 4


@pytest.mark.parametrize("signal", OF_INSERTS)
def test_one_error_that_is_skipped_at_one_insert_is_found(verify, signal):
    async def program(session):
        await resends(session)
        await retried(session.insert, "totals", [6], skips=[signal])

    assert verify(program, fail_fast=True)[0].verdict is Verdict.LOST


@pytest.mark.parametrize("signal", OF_ANY_STATEMENT)
def test_one_error_that_is_skipped_at_one_read_is_found(verify, signal):
    async def program(session):
        await retried(session.insert, "source", [1])
        await retried(session.insert, "events", [7, *await retried(session.select, "source", skips=[signal])])

    assert verify(program, fail_fast=True)[0].verdict.exit_code == 1


@pytest.mark.parametrize(
    ("signal", "faults"),
    [(159, {"timeout-exceeded-after"}), (504, {"proxy-504-after", "proxy-504-late"}), (202, {"several faults"})],
)
def test_a_new_token_after_one_error_is_wrong_only_where_that_error_follows_an_effect(verify, signal, faults):
    async def program(session):
        for batch in BATCHES:
            token = str(batch[0])
            while True:
                try:
                    await session.insert("events", batch, token)
                    break
                except ClickHouseError as error:
                    token = uuid.uuid4().hex if signal_of(error) == signal else token

    assert wrong(verify(program)[0]) == faults


@pytest.mark.parametrize(("before", "after"), [([473], []), ([], [473])])
def test_equal_statements_before_and_after_a_loop_are_probed_apart(verify, before, after):
    async def program(session):
        await retried(session.insert, "source", [1])
        first = await retried(session.select, "source", skips=before)
        await resends(session)
        last = await retried(session.select, "source", skips=after)
        await retried(session.insert, "totals", [7, *first, *last])

    assert "lock-timeout" in wrong(verify(program, fail_fast=True)[0])


@pytest.mark.parametrize("signal", OF_INSERTS)
def test_an_error_that_only_the_last_batch_skips_is_found(verify, signal):
    """The batch is as large as the others, and skips the error only at its first attempt."""

    async def program(session):
        for number in range(7):
            await retried(session.insert, "events", [number])
        try:
            await session.insert("events", [7])
        except ClickHouseError as error:
            if signal_of(error) != signal:
                await retried(session.insert, "events", [7])

    report, _ = verify(program, fail_fast=True)
    assert [(run.verdict, run.position) for run in report.runs if run.cause] == [(Verdict.LOST, 8)]


@pytest.mark.parametrize("careless", ["source", "events_1", "events_2", "totals"])
def test_each_statement_of_the_last_batch_is_probed(verify, careless):
    """The first two tables share a shape."""

    async def program(session):
        await retried(session.insert, "source", [100])
        for number in range(5):
            skips = {careless: [394]} if number == 4 else {}
            found = await retried(session.select, "source", skips=skips.get("source", ()))
            for table in ("events_1", "events_2", "totals"):
                await retried(session.insert, table, [number, *found], skips=skips.get(table, ()))

    assert "cancelled" in wrong(verify(program, fail_fast=True)[0])


def test_a_read_after_the_last_batch_is_probed(verify):
    async def program(session):
        for number in range(6):
            await retried(session.insert, "events", [number])
            if not await retried(session.select, "events", skips=[394] if number == 5 else ()):
                await retried(session.insert, "events", [number], "again")

    assert "cancelled" in wrong(verify(program, fail_fast=True)[0])


@pytest.mark.parametrize(("signal", "fault"), [(241, "memory-limit-outage"), (252, "too-many-parts-outage")])
def test_a_limit_on_the_attempts_of_the_last_batch_is_found(verify, signal, fault):
    async def program(session):
        for number in range(6):
            failures = 0
            while failures < 3:
                try:
                    await session.insert("events", [number])
                    break
                except ClickHouseError as error:
                    failures += number == 5 and signal_of(error) == signal

    assert wrong(verify(program)[0]) - {"long-too-many-parts-outage"} == {fault}


def test_an_outage_does_not_stand_for_an_error_that_changes_the_last_batch(verify):
    async def program(session):
        for number in range(6):
            token = str(number)
            while True:
                try:
                    await session.insert("events", [number], token)
                    break
                except ClickHouseError as error:
                    token = uuid.uuid4().hex if (number, signal_of(error)) == (5, 503) else token

    assert wrong(verify(program)[0]) == {"proxy-503-after"}


def test_a_batch_with_another_reaction_to_a_closed_connection_gets_all_probes(verify):
    async def program(session):
        for number in range(8):
            own = {"skips": [252], "exits": [CLOSED]} if number == 1 else {}
            await retried(session.insert, "events", [number], **own)

    report, _ = verify(program, restart=True, fail_fast=True)
    assert [(run.fault, run.position) for run in report.runs if run.cause] == [("too-many-parts", 2)]


@pytest.mark.parametrize(("signal", "fault"), [(241, "memory-limit-outage"), (252, "too-many-parts-outage")])
def test_a_limit_on_the_attempts_after_one_error_is_found(verify, signal, fault):
    async def program(session):
        for batch in BATCHES:
            failures = 0
            while failures < 3:
                try:
                    await session.insert("events", batch)
                    break
                except ClickHouseError as error:
                    failures += signal_of(error) == signal

    assert wrong(verify(program)[0]) - {"long-too-many-parts-outage"} == {fault}


def test_a_batch_that_is_put_back_with_a_new_token_is_found(verify):
    async def program(session):
        queue = [(batch, str(batch[0])) for batch in BATCHES]
        for batch, token in queue:
            try:
                await session.insert("events", batch, token)
            except ClickHouseError as error:
                queue.append((batch, uuid.uuid4().hex if signal_of(error) == 502 else token))

    report, runs = verify(program)
    sweep = next(seen for seen in runs if fired([seen]) == {"lost-request"})
    assert "proxy-502-after" in wrong(report)
    assert [cell.position for cell in reactions(sweep)] == [3]  # the other retries came after a later fault


@pytest.mark.parametrize("is_skipped", [False, True])
def test_a_timeout_is_alike_to_a_closed_connection_only_if_it_is_retried(verify, is_skipped):
    async def program(session):
        session.times_out = True
        for batch in BATCHES:
            await retried(session.insert, "events", batch, skips=[ClientTimeout.code] if is_skipped else [])

    report, _ = verify(program, delay=60)
    assert wrong(report) == ({"stalled-request", "long-stall"} if is_skipped else set())
    assert bool(cells(report, lambda row: row.fault == "stalled-request" and row.alike)) is not is_skipped


def test_a_program_that_waits_for_one_delay_waits_for_all(verify):
    report, runs = verify(resends)
    assert {row.fault for row in report.coverage if row.alike == "slow-request"} == {
        "stalled-request",
        "slow-response",
    }
    assert fired(runs).isdisjoint({"stalled-request", "slow-response"})


def test_an_outage_outlasts_a_restart_that_does_not_just_exit(verify):
    """Without rows, the failed read does no harm. It must fail after a restart."""

    async def program(session):
        stored = await retried(session.select, "events", skips=[241], exits=OF_ANY_STATEMENT)
        for number in (1, 2, 3):
            if number not in stored:
                await session.insert("events", [number], uuid.uuid4().hex)

    schedule = "memory-limit-outage@insert:2"
    assert verify(program, restart=True, schedule=schedule, outage_attempts=8)[0].verdict is Verdict.DUPLICATED
    assert "memory-limit-outage" in wrong(verify(program, restart=True, outage_attempts=8)[0])


@pytest.mark.parametrize(("attempts", "most_starts", "passes"), [(1, 5, False), (3, 3, False), (1, 11, True)])
def test_a_limit_on_restarts_is_found_if_an_outage_exceeds_it(verify, attempts, most_starts, passes):
    async def program(session):
        for batch in BATCHES:
            session.files[batch[0]] = session.files.get(batch[0], 0) + 1
            for left in reversed(range(attempts if session.files[batch[0]] <= most_starts else 0)):
                try:
                    await session.insert("events", batch)
                    session.files[batch[0]] = 0
                    break
                except ClickHouseError:
                    if not left:
                        raise

    assert verify(program, restart=True, fail_fast=True)[0].passed is passes


def test_an_exit_that_is_a_gap_is_not_alike_to_one_that_is_allowed(verify):
    async def program(session):
        for batch in BATCHES:
            await retried(session.insert, "events", batch, exits=[202, 252])

    gaps = [cells(verify(program, exhaustive=wanted)[0], lambda row: row.gap) for wanted in (False, True)]
    assert gaps[0] == gaps[1] == {("too-many-parts", "inserts", number) for number in (1, 2, 3)}


def test_cells_that_are_alike_to_a_wrong_one_are_not_right(verify):
    async def program(session):
        for batch in BATCHES:
            await retried(session.insert, "events", batch, skips=OF_INSERTS)

    report, _ = verify(program)
    assert not cells(report, lambda row: row.fault == "proxy-503" and row.verdict is Verdict.EXACTLY_ONCE)


def test_a_spent_budget_leaves_no_cell_alike(verify):
    report, runs = verify(resends, budget=0.0)
    assert not runs
    assert set(report.gaps()) == {"budget"}
    assert cells(report) == cells(report, lambda row: row.gap)


def test_several_jobs_decide_the_same_cells(verify):
    several, one = (verify(exits, restart=True, jobs=jobs)[0] for jobs in (3, 1))
    assert (several.passed, several.jobs) == (True, 3)
    assert cells(several, lambda row: not row.gap) == cells(one, lambda row: not row.gap)


def test_the_parts_of_a_split_add_up(verify):
    parts = {str(n): json.dumps(verify(resends, split=(n, 2))[0].record()).encode() for n in (1, 2)}
    reports = {name: parse_part(name, data) for name, data in parts.items()}
    whole = merged(reports)
    assert whole.passed
    assert cells(whole) == cells(verify(resends)[0])
    assert cells(whole, lambda row: row.alike)
    assert whole.executions == sum(report.executions for report in reports.values())


def test_reports_count_alike_cells_and_every_execution(verify):
    report, runs = verify(resends)
    text, page = "\n".join(report_lines(report, verbose=True)), html_page(report)
    assert f"{len(cells(report, lambda row: row.alike))} alike" in text
    assert text.endswith(f"({len(runs) + 2} runs).")
    assert "proxy-504-after: alike to lost-response" in page
    assert report.executed_statements == sum(len(seen.history.statements) for seen in runs) + 2 * len(BATCHES)


@pytest.mark.parametrize("seed", range(6))
def test_the_default_plan_has_the_verdict_of_the_exhaustive_one(verify, seed):
    """Each statement treats a few random errors in another way."""
    chance = random.Random(seed)
    ways = [
        {way: chance.sample(OF_INSERTS, chance.choice([0, 0, 1, 4])) for way in ("skips", "exits")} for _ in "1234"
    ]
    for own in chance.sample(ways, 3):
        own["skips"] = []

    async def program(session):
        await retried(session.truncate, "stage", **ways[0])
        for batch in BATCHES[:2]:
            await retried(session.insert, "stage", batch, **ways[1])
        staged = await retried(session.select, "stage", **ways[2])
        await retried(session.insert, "events", [0, *sorted(staged)], **ways[3])

    restart = chance.choice([True, None])
    found = [verify(program, restart=restart, fail_fast=True, exhaustive=wanted)[0] for wanted in (False, True)]
    assert found[0].verdict.exit_code == found[1].verdict.exit_code
