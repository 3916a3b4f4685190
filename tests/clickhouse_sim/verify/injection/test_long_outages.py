"""A limit of up to 100 attempts is reached for each error that a program can count separately."""

import time
from functools import partial

import pytest

from clickhouse_sim.faults.catalog import FAULTS, Effect, other_signals
from clickhouse_sim.verify.coverage import Verdict
from clickhouse_sim.verify.history.schedule import Outage, parse_schedule
from clickhouse_sim.verify.injection.firing import _Stall
from clickhouse_sim.verify.options.errors import BadOptions
from clickhouse_sim.verify.search.scheduling.scheduler import Scheduler
from replica.api.errors import ClickHouseError
from replica.api.fault_points import ProxyError
from tests.clickhouse_sim.verify.constructed import ClientTimeout, verified
from tests.clickhouse_sim.verify.programs import NATIVE, PASSED, failures, finding
from tests.clickhouse_sim.verify.search.plan.test_prediction import resends
from tests.clickhouse_sim.verify.search.virtual_machine import Costs, VirtualMachine

pytestmark = pytest.mark.usefixtures("no_clock_tick", "all_long_outages")

SHORTER = {"outage_attempts": 2}  # a long outage then has 20 attempts


@pytest.fixture
def constructed(monkeypatch):
    return partial(verified, monkeypatch)


def drops_after(attempts, is_counted, times_out=False):
    """Return a program that retries every other error forever."""

    async def program(session):
        left, session.times_out = attempts, times_out
        while left:
            try:
                await session.insert("events", [1, 2])
                break
            except ClickHouseError as error:
                left -= is_counted(error)
        session.rows.setdefault("events", [])

    return program


def repeated(report):
    """Return the faults of the findings, as their repeat commands name them."""
    words = (run.repeat.split() for run in report.runs if run.verdict is Verdict.LOST)
    return {each[each.index("--schedule" if "--schedule" in each else "--faults") + 1] for each in words}


def test_each_error_of_an_insert_has_a_long_outage():
    errors = {fault.error for fault in FAULTS.values() if fault.point and fault.effect is not Effect.DELAY}
    long = [fault for fault in FAULTS.values() if fault.is_long and fault.lasts] + other_signals(
        FAULTS["long-outage"]
    )
    assert {error.name for error in errors - {fault.error for fault in long}} == {"UNFINISHED"}  # of an ALTER


@pytest.mark.parametrize(
    ("is_counted", "signals"),
    [
        (lambda error: isinstance(error, ProxyError), {"proxy-502", "proxy-503", "proxy-504"}),
        (lambda error: error.code == 242, {"read-only"}),
        (lambda error: error.code == 319, {"unknown-status"}),
    ],
    ids=["gateway", "read-only", "unknown status"],
)
def test_a_limit_for_one_class_of_errors_is_reached(constructed, is_counted, signals):
    report, _ = constructed(drops_after(15, is_counted), faults=("long-outage",), **SHORTER)
    assert repeated(report) == {f"long-outage:{signal}@insert:1" for signal in signals}


@pytest.mark.parametrize(("attempts", "verdict"), [(100, Verdict.LOST), (101, Verdict.EXACTLY_ONCE)])
def test_a_schedule_selects_one_error_for_100_attempts(constructed, attempts, verdict):
    program = drops_after(attempts, lambda error: error.code == 243)
    assert constructed(program, schedule="long-outage:no-space@insert:1")[0].verdict is verdict


def test_an_unknown_error_is_refused_with_the_choices():
    with pytest.raises(BadOptions, match="long-outage:proxy-504"):
        parse_schedule("long-outage:504@insert:1")


@pytest.mark.parametrize(("attempts", "expected"), [(5, {"long-stall"}), (21, set())])
def test_a_limit_for_timeouts_is_reached(constructed, attempts, expected):
    program = drops_after(attempts, lambda error: isinstance(error, ClientTimeout), times_out=True)
    assert repeated(constructed(program, faults=("long-stall",), delay=5, **SHORTER)[0]) == expected


@pytest.mark.parametrize(("timeout", "is_held"), [(20, True), (29.9, False), (31, False)])
def test_a_retry_is_held_only_if_it_clearly_times_out_within_the_stall(timeout, is_held):
    """A client's timeout of 30 s measures as a little less, and two of those would just fit into a minute."""
    outage = Outage(attempts=100, seconds=60, started=time.monotonic() - timeout)
    assert _Stall(FAULTS["long-stall"], None, None, outage).fails_attempt() is is_held


@pytest.mark.slow
def test_all_long_outages_wait_beside_each_other(monkeypatch):
    """A backoff of three seconds makes each take a minute."""
    machine = VirtualMachine(Costs(request=0.01, backoff=3), jobs=30)
    assert machine.verify(monkeypatch, resends, jobs=None, **SHORTER).passed
    with_all = machine.now
    monkeypatch.setattr("clickhouse_sim.verify.search.plan.table.other_signals", lambda fault: [])
    machine = VirtualMachine(Costs(request=0.01, backoff=3), jobs=30)
    assert machine.verify(monkeypatch, resends, jobs=None, **SHORTER).passed
    assert with_all < 1.25 * machine.now


@pytest.mark.slow
def test_long_outages_leave_room_for_other_tasks_after_a_stall(monkeypatch):
    halved, beside_outages = [], []
    has_room = Scheduler._has_room

    def with_a_stall(scheduler, task):
        waiting = sum(task.group.is_long for task in scheduler._running)
        if waiting > 10 and not halved:
            halved.append(scheduler._throttle.halve(6))
        answer = has_room(scheduler, task)
        if waiting > scheduler._throttle.limit:
            beside_outages.append(answer)
        return answer

    monkeypatch.setattr(Scheduler, "_has_room", with_a_stall)
    machine = VirtualMachine(Costs(request=0.01, backoff=3), jobs=30)
    assert machine.verify(monkeypatch, resends, jobs=None, **SHORTER).passed
    assert any(beside_outages)


COUNTS_GATEWAY_ERRORS = """
from urllib.error import HTTPError
left = 15
while left:
    try: sql("INSERT INTO events (id) VALUES (1)"); break
    except OSError as error: left -= isinstance(error, HTTPError) and error.code in (502, 503, 504)
"""


@pytest.mark.slow
def test_the_default_plan_reaches_a_limit_for_a_gateways_errors(verify):
    result = verify("--fail-fast --delay 0.1", COUNTS_GATEWAY_ERRORS)
    assert finding(result) == ("lost", "dropped-in-outage")
    assert "--schedule long-outage:proxy-50" in failures(result)[0]["repeat"]


@pytest.mark.slow
def test_a_client_that_gives_up_after_three_timeouts_loses_rows(verify):
    program = """
for _ in range(3):
    try: urlopen(os.environ["CLICKHOUSE_URL"], b"INSERT INTO events (id) VALUES (1)", timeout=2); break
    except TimeoutError: pass
"""
    assert finding(verify("--faults long-stall", program))[0] == "lost"


@pytest.mark.slow
@pytest.mark.parametrize("client", ["", NATIVE], ids=["http", "native"])
def test_a_program_that_retries_every_error_passes(verify, client):
    program = f"{client}retry(EVENTS, async_insert=0, insert_quorum=2, insert_quorum_parallel=0)"
    assert finding(verify("--faults long-outage --outage-attempts 1", program)) == PASSED
