"""The default plan finds the ordinary ways in which a program gives up, or changes its retry."""

import json
import uuid
from functools import partial

import pytest

from clickhouse_sim.faults.catalog import FAULTS
from clickhouse_sim.verify.coverage import Verdict
from clickhouse_sim.verify.history.schedule import Outage, delay_of
from clickhouse_sim.verify.options import Options
from replica.api.errors import ClickHouseError
from tests.clickhouse_sim.verify.constructed import verified
from tests.clickhouse_sim.verify.programs import EXAMPLES, PASSED, PIPELINE, STAGING, failures, finding
from tests.clickhouse_sim.verify.search.plan.test_prediction import (
    BATCHES,
    CLOSED,
    exits,
    resends,
    retried,
    signal_of,
    wrong,
)
from tests.clickhouse_sim.verify.search.virtual_machine import Costs, VirtualMachine

pytestmark = pytest.mark.usefixtures("no_clock_tick")


@pytest.fixture
def constructed(monkeypatch):
    return partial(verified, monkeypatch)


def long_runs(runs):
    return [seen for seen in runs if seen.conditions.is_long]


def failed(seen):
    return sum(bool(statement.error) for statement in seen.history.statements)


# --- long faults ----------------------------------------------------------------------------------------------------


def drops_after(attempts, signals):
    async def program(session):
        for batch in BATCHES:
            left = attempts
            while left:
                try:
                    await session.insert("events", batch)
                    break
                except ClickHouseError as error:
                    left -= signal_of(error) in signals

    return program


@pytest.mark.parametrize(
    ("attempts", "signal", "faults"),
    [(100, CLOSED, {"long-outage"}), (20, 252, {"long-too-many-parts-outage"}), (101, CLOSED, set())],
)
def test_a_limit_of_up_to_100_attempts_is_reached(constructed, attempts, signal, faults):
    assert wrong(constructed(drops_after(attempts, [signal]))[0]) == faults


def test_a_long_outage_ends_when_the_program_moves_on_or_exits(constructed):
    named = {"faults": ("long-outage",), "restart": True}
    assert failed(constructed(drops_after(20, [CLOSED]), **named)[1][0]) == 20
    report, (seen,) = constructed(exits, **named)
    assert (report.passed, failed(seen), seen.exit.restarts) == (True, 1, 1)


def test_each_long_fault_runs_once_in_the_main_loop_or_at_the_last_insert(constructed):
    async def program(session):
        await retried(session.insert, "starts", [1])
        await resends(session)
        await retried(session.insert, "totals", [6])

    report, runs = constructed(program)
    assert report.passed
    assert sorted(str(*seen.conditions.schedule) for seen in long_runs(runs)) == [
        "long-outage@insert:2",
        "long-stall@insert:2",  # the program waits, so long-slow-request is alike
        "long-stall@insert:5",
        "long-too-many-parts-outage@insert:5",
    ]


def test_a_long_fault_can_be_named_at_any_insert(constructed):
    report, (seen,) = constructed(resends, faults=("long-outage",), positions=(2,))
    assert (report.passed, seen.hits[0].attempt.number) == (True, 2)


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        ({}, (100, 60, 35)),
        ({"outage_attempts": 3, "outage_seconds": 5, "delay": 1}, (30, 30, 7)),
        ({"outage_attempts": 20, "outage_seconds": 90, "delay": 12}, (100, 90, 35)),
    ],
)
def test_the_long_limits_follow_the_options(given, expected):
    options = Options((), **given)
    outage = Outage.begun_by(FAULTS["long-outage"], options)
    assert (outage.attempts, outage.seconds, delay_of(FAULTS["long-stall"], options)) == expected


def test_the_long_faults_wait_beside_the_others(monkeypatch):
    """A backoff of half a second makes each long outage take 50 s."""
    whole, alone = (VirtualMachine(Costs(request=0.01, backoff=0.5)) for _ in range(2))
    assert whole.verify(monkeypatch, resends, jobs=None).passed
    assert alone.verify(monkeypatch, resends, faults=("long-outage",)).passed
    assert 50 < alone.now <= whole.now < alone.now + 1


@pytest.mark.slow
@pytest.mark.usefixtures("long_faults")
def test_a_batch_that_is_dropped_after_15_s_of_backoff_is_lost(verify):
    program = """
for pause in (1, 2, 4, 8, 0):
    if not insert(EVENTS): break
    time.sleep(pause)
"""
    result = verify("--fail-fast", program)
    assert finding(result) == ("lost", "dropped-in-outage")
    assert failures(result)[0]["fault"].startswith("long-")


TIMES_OUT = f"""{PIPELINE}
def send(): urlopen(os.environ["CLICKHOUSE_URL"], values("events", [1]).encode(), timeout=10)
while True:
    try: send(); break
    except TimeoutError: {{}}
    except OSError: pass
"""


@pytest.mark.slow
@pytest.mark.usefixtures("long_faults")
@pytest.mark.parametrize(
    ("on_timeout", "fault", "verdict"),
    [
        ("break", "long-stall", "lost"),
        ("put('events', 1, insert_deduplication_token='new'); break", "long-slow-request", "duplicated"),
    ],
    ids=["taken for success", "sent in another way"],
)
def test_a_timeout_of_10_s_is_reached(verify, on_timeout, fault, verdict):
    result = verify("--fail-fast", TIMES_OUT.replace("TimeoutError: {}", f"TimeoutError: {on_timeout}"), STAGING)
    assert [(run["fault"], run["verdict"]) for run in failures(result)] == [(fault, verdict)]


@pytest.mark.slow
@pytest.mark.usefixtures("long_faults")
def test_a_program_that_retries_forever_passes_without_a_gap(verify):
    program = "pause = 0.1\nwhile insert(EVENTS): time.sleep(pause); pause = min(2 * pause, 2)"
    result = verify("", program)
    assert finding(result) == PASSED
    assert not [cells for cells in json.loads(result.stdout)["coverage"] if cells["gap"]]


@pytest.mark.slow
@pytest.mark.usefixtures("long_faults")
def test_the_timeout_of_a_run_does_not_end_a_long_fault(verify):
    result = verify("--faults long-stall --delay 0.5 --timeout 2", f"{PIPELINE}put('events', 1)", STAGING)
    assert finding(result) == PASSED


# --- a second error -------------------------------------------------------------------------------------------------


def splits_after(signal, times=1):
    async def program(session):
        for batch in BATCHES:
            left = times
            while left:
                try:
                    await session.insert("events", batch)
                    break
                except ClickHouseError as error:
                    left -= signal_of(error) == signal
            else:
                for row in batch:
                    await retried(session.insert, "events", [row])

    return program


def schedules(report):
    return [run.schedule for run in report.runs if run.schedule]


@pytest.mark.parametrize("options", [{}, {"exhaustive": True}, {"restart": True}])
@pytest.mark.parametrize(("signal", "fault"), [(241, "memory-limit"), (243, "no-space"), (999, "keeper-error")])
def test_a_batch_that_is_split_after_an_error_without_effect_is_duplicated(constructed, signal, fault, options):
    report, _ = constructed(splits_after(signal), fail_fast=True, **options)
    (run,) = (run for run in report.runs if run.cause)
    assert run.verdict is Verdict.DUPLICATED
    assert [cell.partition("@")[0] for cell in run.schedule.split(",")] == ["lost-response", fault]


def test_so_is_one_that_is_split_only_after_several(constructed):
    report, _ = constructed(splits_after(252, times=3), fail_fast=True)
    assert report.verdict is Verdict.DUPLICATED


@pytest.mark.parametrize("program", [resends, exits])
def test_one_reaction_to_all_errors_needs_no_second_error(constructed, program):
    report, _ = constructed(program, restart=True)
    assert (report.passed, schedules(report)) == (True, [])


def test_a_harmless_reaction_gets_one_second_error_at_each_site(constructed):
    async def program(session):
        for batch in BATCHES:
            token = uuid.uuid4().hex
            while True:
                try:
                    await session.insert("events", batch, token)
                    break
                except ClickHouseError as error:
                    if signal_of(error) in (242, 243):
                        await retried(session.version)

    report, _ = constructed(program)
    assert report.passed
    assert schedules(report) == [f"lost-response@insert:{n},read-only@insert:{n}" for n in (2, 3)]


@pytest.mark.slow
def test_a_loader_that_falls_back_to_single_rows_is_found(verify):
    program = """
while error := insert(EVENTS):
    if "MEMORY_LIMIT_EXCEEDED" in error:
        for row in EVENTS: retry([row])
        break
"""
    assert finding(verify("--fail-fast --delay 0.1", program)) == ("duplicated", "rebuilt-batch")


# --- a merge before the retry of a copy -----------------------------------------------------------------------------

FILLS = f"{PIPELINE}put('stage', 1); put('stage', 2); run('SYSTEM SYNC REPLICA ON CLUSTER default stage')\n"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("before", "options", "expected"),
    [
        ("", "", ("duplicated", "rebuilt-batch")),
        ("", "--routing sticky", ("duplicated", "rebuilt-batch")),
        ("", "--deployment cloud", ("duplicated", "rebuilt-batch")),
        ("run('SYSTEM STOP MERGES ON CLUSTER default stage')", "", PASSED),
        ("run('OPTIMIZE TABLE stage FINAL', alter_sync=2)", "", PASSED),
    ],
)
def test_a_token_protects_a_copy_only_if_its_source_cannot_merge(verify, before, options, expected):
    program = f"{FILLS}{before}\nrun(COPY, insert_deduplication_token='load')"
    assert finding(verify(f"--faults merge-before-retry {options}", program, STAGING)) == expected


@pytest.mark.slow
def test_the_merge_is_a_default_fault_of_a_copy(verify):
    report = json.loads(verify("--schedule lag", f"{FILLS}run(COPY)", STAGING).stdout)
    assert [cells["inserts"] for cells in report["coverage"] if cells["fault"] == "merge-before-retry"] == [[3]]


@pytest.mark.slow
def test_the_corrected_staging_example_passes_the_whole_plan(verify):
    assert finding(verify("--delay 0.1", (EXAMPLES / "staging_fixed.py").read_text(), STAGING)) == PASSED


@pytest.mark.slow
def test_a_merged_partition_does_not_keep_the_others_from_merging(verify):
    program = f"""{PIPELINE}
put("stage", 1); run("OPTIMIZE TABLE stage FINAL"); put("stage", 2); put("stage", 4)
run("INSERT INTO events SELECT * FROM stage", insert_deduplication_token="load")
"""
    schema = STAGING.replace("ORDER BY id", "PARTITION BY id % 2 ORDER BY id")
    assert finding(verify("--faults merge-before-retry --routing sticky", program, schema))[0] == "duplicated"
