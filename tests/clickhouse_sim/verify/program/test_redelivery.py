"""When a daemon with a source, a driver or more input is stopped, on a virtual clock."""

import math
from dataclasses import replace
from types import SimpleNamespace

import pytest

from clickhouse_sim.faults.catalog import FAULTS
from clickhouse_sim.verify.history.conditions import Conditions, SourceConditions
from clickhouse_sim.verify.history.schedule import Injection, Turn
from clickhouse_sim.verify.history.statements import History, Hit
from clickhouse_sim.verify.history.traffic import Exchange, SourceHit
from clickhouse_sim.verify.history.usual_rows import UsualRows
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.program import daemon, feed, redelivery
from tests.clickhouse_sim.verify.program.test_stop_condition import FAULT, read, write

CLEAN = [write(1, rows=(1, 2)), write(2, rows=(3,))]
KILLED = [write(1, rows=(1, 2)), write(2, rows=(3,), **FAULT)]  # the restart is at second 2


@pytest.fixture
def timeout_starts():
    return []


@pytest.fixture
def run(monkeypatch, timeout_starts):
    """Return the second at which the daemon is stopped, and that at which more input was added."""

    def run(statements, restart=None, *, driver_ends=None, source_fault=None, turn=None, conditions=None, **options):
        clock, history, added = SimpleNamespace(now=0), History(), []
        for module in (daemon, feed, redelivery):
            monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=lambda: clock.now))
        options = Options(("daemon",), **{"until_idle": 2, **options})
        usual = {"usual_rows": UsualRows.of(CLEAN, CLEAN), "has_service": True, "awaits_source": True}
        driver = driver_ends and SimpleNamespace(
            has_failed=False, ended_at=lambda: driver_ends if clock.now >= driver_ends else math.inf
        )
        program = SimpleNamespace(driver=driver, add_input=lambda command: added.append(clock.now))
        program.extend = lambda: timeout_starts.append(clock.now)
        supply = feed.Feed(
            options, Conditions(source=SourceConditions(**usual | (conditions or {}))), history, program
        )
        backend = SimpleNamespace(holds=lambda sql: False, catch_up=lambda: None)
        should_stop = daemon.stop_condition(options, backend, history.statements, supply)
        waiting = list(statements)
        for clock.now in range(300):
            while waiting and waiting[0].started <= clock.now:
                history.statements.append(replace(waiting.pop(0), start=history.restarts))
                history.statements[-1].number = len(history.statements)
                if history.statements[-1].fault:
                    supply.on_fault()
            if clock.now == source_fault:
                history.hits.append(
                    Hit(Injection(FAULTS["source-lost-request"]), history.statements[-1], None, 0, "")
                )
                if turn:
                    history.traffic.hits.append(SourceHit(history.hits[-1].injection, Exchange(turn, 0)))
                history.traffic.failed_at, history.traffic.recovered_at = clock.now, clock.now + 0.5
            if clock.now == restart:
                history.restarts += 1
                supply.on_restart()
            if should_stop(restart if restart and clock.now >= restart else 0):
                return (clock.now, *added)
        return (None, *added)

    return run


def test_a_daemon_that_has_sent_its_usual_rows_does_not_wait(run):
    assert run([*KILLED, write(3, rows=(3,))], restart=2) == (5,)


def test_the_rows_may_come_again_in_other_batches(run):
    assert run([*KILLED, write(3, rows=(2, 3, 1))], restart=2) == (5,)


@pytest.mark.parametrize(
    ("conditions", "options", "stopped"),
    [
        ({}, {}, 107),
        ({}, {"redelivery": 200}, 202),
        ({}, {"redelivery": 20}, 22),
        ({}, {"until_idle": None, "until": "SELECT 0"}, 107),
        ({"awaits_source": False}, {}, 4),
        ({"awaits_source": False, "late_rows": 5}, {}, 22),
        ({"awaits_source": False}, {"redelivery": 20}, 22),
    ],
)
def test_missing_rows_are_awaited_for_the_lease(run, conditions, options, stopped):
    assert run(KILLED, restart=2, conditions=conditions, **options) == (stopped,)


def test_a_pause_before_any_fault_is_no_loss(run):
    assert run([write(1, rows=(1, 2)), write(9, rows=(3,))]) == (11,)


def test_rows_that_come_after_the_lease_end_the_wait(run, timeout_starts):
    assert run([*KILLED, write(32, rows=(3,))], restart=2) == (34,)
    assert timeout_starts[-1] == 31


def test_some_late_rows_do_not_end_the_wait_for_the_others(run):
    statements = [write(1, rows=(1, 2), **FAULT), write(46, rows=(3,)), write(90, rows=(1, 2))]
    assert run(statements, restart=1) == (92,)


def test_a_batch_that_the_same_process_has_not_retried_gets_the_longest_backoff(run):
    assert (run(KILLED, conditions={"has_service": False}), run(KILLED, timeout=300)) == ((82,), (202,))


def test_a_stalled_handshake_is_no_silence(run):
    statements = [read(1, ended=30, fault="stalled-request"), write(31, rows=(1, 2, 3))]
    assert run(statements, conditions={"awaits_source": False}) == (33,)


@pytest.mark.parametrize(("options", "stopped"), [({}, 5), ({"redelivery": 20}, 22)])
def test_a_lost_acknowledgement_is_awaited_only_on_request(run, options, stopped):
    assert run(CLEAN, source_fault=2, **options) == (stopped,)


@pytest.mark.parametrize(
    ("after", "occurrence", "keeps_copies", "later", "stopped"),
    [
        (1, 2, True, [], 107),
        (1, 2, True, [write(32, rows=(2,))], 34),
        (1, 2, False, [], 5),
        (1, 1, True, [], 5),
        (2, 2, True, [], 5),
    ],
    ids=["in vain", "it returns", "the table replaces it", "the whole batch", "a poll"],
)
def test_the_rest_of_a_half_acknowledged_batch_is_awaited(run, after, occurrence, keeps_copies, later, stopped):
    turn = Turn("broker", after, occurrence, occurrence=occurrence)
    assert run([*CLEAN, *later], source_fault=2, turn=turn, conditions={"keeps_copies": keeps_copies}) == (stopped,)


def test_a_service_is_idle_only_after_its_driver(run):
    assert run(CLEAN, driver_ends=30, until_idle=None, driver="send") == (32,)


@pytest.mark.parametrize(("options", "stopped"), [({}, 11), ({"until_idle": None, "until": "SELECT 0"}, None)])
def test_more_input_follows_the_first_part_and_gets_time_to_arrive(run, options, stopped):
    statements = [write(1, rows=(1, 2)), write(9, rows=(3,))]
    assert run(statements, more_input="add", **options) == (stopped, 3)


def test_more_input_arrives_while_the_program_is_down(run):
    assert run([*KILLED, write(3, rows=(3,))], restart=2, more_input="add") == (5, 2)
