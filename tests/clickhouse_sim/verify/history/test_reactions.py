"""Statements in, reactions out. The traces have the form of the examples in `history/reactions.py`."""

import re

import pytest

from clickhouse_sim.faults.catalog import FAULTS, Kind
from clickhouse_sim.verify.history import reactions as module
from clickhouse_sim.verify.history.conditions import Conditions, StatementConditions
from clickhouse_sim.verify.history.observation import Exit, Observation
from clickhouse_sim.verify.history.reactions import EXIT, PRESUMED, WAIT, reactions
from clickhouse_sim.verify.history.schedule import Injection
from clickhouse_sim.verify.history.statements import History, Hit
from clickhouse_sim.verify.history.tables import Tables
from clickhouse_sim.verify.statements.description import facts_of
from tests.clickhouse_sim.verify.constructed import TOPOLOGY

EXAMPLES = re.findall(r"(?:^    .*\n)+", module.__doc__, re.MULTILINE)
KINDS = {"INSERT": Kind.INSERT, "SELECT": Kind.READ, "TRUNCATE": Kind.CHANGE}
ORDERS = {None: "no place", -1: "an earlier place", 0: "the failed place", 1: "a later place"}


def history_of(lines):
    """A statement ends with `<- FAULT`, `<- FAULT outwaited` or `<- error`, which no fault caused."""
    history = History()
    for line in lines:
        if line == "restart":
            history.restarts += 1
            continue
        sent, _, event = line.partition("  <- ")
        place, sql = sent.split(maxsplit=1)
        statement = history.add("r1", sql)
        statement.kind, statement.facts, statement.query_id = KINDS[sql.split()[0]], facts_of(sql), "load"
        if " FROM t" in sql:
            statement.reads.add("default.t")
        statement.usual_number = 0 if place == "-" else int(place)
        name, _, outwaited = event.partition(" ")
        if not outwaited:
            statement.error = name
        if name in FAULTS:
            cell = Injection(FAULTS[name], statement=statement.usual_number)
            history.hits.append(Hit(cell, statement, None, 0, "", next_server="r1"))
            if outwaited:
                history.outwaited.append(cell)
    return history


def described(step):
    if name := {EXIT: "exit", WAIT: "wait", PRESUMED: "presumed"}.get(step):
        return name
    text = f"{step.shape.split()[0]} at {ORDERS[step.order]}"
    if step.changes:
        text += f" ({', '.join(sorted(step.changes))})"
    return f"{text}, failed" if step.has_failed else text


def check(trace, *, first_threaded=0, status=0, has_used_state=False):
    """The trace of a concurrent program begins with the line `threads`."""
    lines = [line.strip() for line in trace.strip().splitlines()]
    is_concurrent = lines[0] == "threads"
    history = history_of(line for line in lines if "=>" not in line and line != "threads")
    exit = Exit(status, restarts=history.restarts, has_used_state=has_used_state)
    conditions = Conditions(
        statements=StatementConditions(is_concurrent=is_concurrent, first_threaded=first_threaded)
    )
    found = reactions(Observation(TOPOLOGY, history, exit, Tables({}, {}), conditions=conditions))
    shown = []
    for cell in (hit.injection for hit in history.hits):
        steps = "; ".join(map(described, found[cell])) if cell in found else "unknown"
        shown.append(f"{cell.fault.name} => {steps or 'nothing'}")
    assert shown == [line for line in lines if "=>" in line]


@pytest.mark.parametrize("number", range(4))
def test_an_example_of_the_module(number):
    assert len(EXAMPLES) == 4
    check(EXAMPLES[number])


def test_a_delay_that_the_program_waits_for():
    check("""
        1  INSERT INTO t VALUES (1)  <- late-request outwaited
        2  INSERT INTO t VALUES (2)
        late-request => wait
    """)


def test_a_skipped_batch_has_no_step():
    check("""
        1  INSERT INTO t VALUES (1)  <- lost-request
        2  INSERT INTO t VALUES (2)
        lost-request => nothing
    """)


def test_a_recovery_continues_past_progress_until_the_failed_place_succeeds():
    check("""
        1  INSERT INTO t VALUES (1)  <- lost-request
        2  INSERT INTO t VALUES (2)
        1  INSERT INTO t VALUES (1)
        -  SELECT count() FROM t
        3  INSERT INTO t VALUES (3)
        -  TRUNCATE TABLE t
        lost-request => INSERT at the failed place; SELECT at no place (text)
    """)


def test_a_place_beyond_the_failed_one_is_progress_also_the_second_time():
    check("""
        1  INSERT INTO t VALUES (1)
        2  INSERT INTO t VALUES (2)
        1  INSERT INTO t VALUES (1)  <- lost-request
        1  INSERT INTO t VALUES (1)
        2  INSERT INTO t VALUES (2)
        lost-request => INSERT at the failed place
    """)


def test_the_rounds_of_a_loop_count_once_and_an_error_at_the_end_is_an_exit():
    trace = """
        1  INSERT INTO t VALUES (1)  <- outage
        1  INSERT INTO t VALUES (1)  <- error
        1  INSERT INTO t VALUES (1)  <- error
        outage => INSERT at the failed place, failed; exit
    """
    check(trace, status=1)


def test_an_exit_after_the_recovery_belongs_to_the_last_fault():
    check("""
        1  INSERT INTO t VALUES (1)  <- lost-request
        1  INSERT INTO t VALUES (1)
        2  INSERT INTO t VALUES (2)
           restart
        1  INSERT INTO t VALUES (1)
        lost-request => INSERT at the failed place; exit
    """)


def test_an_earlier_batch_is_a_step_if_the_program_has_a_checkpoint():
    trace = """
        1  INSERT INTO t VALUES (1)
        2  INSERT INTO t VALUES (2)  <- lost-request
           restart
        1  INSERT INTO t VALUES (1)
        2  INSERT INTO t VALUES (2)
        -  SELECT count() FROM t
        lost-request => exit; INSERT at an earlier place; INSERT at the failed place
    """
    check(trace, has_used_state=True)


def test_a_read_that_a_restart_repeats_is_not_a_late_retry():
    check("""
        1  SELECT count() FROM t  <- lost-request
        2  INSERT INTO t VALUES (1)  <- proxy-502
           restart
        1  SELECT count() FROM t
        2  INSERT INTO t VALUES (1)
        lost-request => nothing
        proxy-502 => exit; SELECT at an earlier place; INSERT at the failed place
    """)


def test_threads_are_presumed_to_retry_their_own_batches():
    check("""
        threads
        1  INSERT INTO t VALUES (1)  <- lost-request
        2  INSERT INTO t VALUES (2)  <- proxy-502
        3  INSERT INTO t VALUES (3)
        1  INSERT INTO t VALUES (1)
        2  INSERT INTO t SETTINGS insert_deduplicate = 0 VALUES (2)
        lost-request => presumed; INSERT at the failed place
        proxy-502 => presumed; INSERT at the failed place (insert_deduplicate, text)
    """)


def test_another_statement_may_come_from_either_thread():
    check("""
        threads
        1  INSERT INTO t VALUES (1)  <- lost-request
        2  INSERT INTO t VALUES (2)  <- proxy-502
        -  SELECT count() FROM t
        1  INSERT INTO t VALUES (1)
        2  INSERT INTO t VALUES (2)
        lost-request => unknown
        proxy-502 => unknown
    """)


def test_a_retry_before_the_next_fault_is_certain_and_an_idle_read_is_not_its_step():
    check("""
        threads
        1  SELECT version()
        2  INSERT INTO t VALUES (1)  <- lost-request
        1  SELECT version()
        2  INSERT INTO t VALUES (1)
        3  INSERT INTO t VALUES (2)  <- proxy-502
        3  INSERT INTO t VALUES (2)
        lost-request => INSERT at the failed place
        proxy-502 => INSERT at the failed place
    """)


@pytest.mark.parametrize(("first_threaded", "presumed"), [(1, "presumed; "), (2, "")])
def test_a_skipped_read_matters_only_among_the_threads(first_threaded, presumed):
    trace = f"""
        threads
        1  SELECT version()  <- lost-request
        2  INSERT INTO t VALUES (1)  <- proxy-502
        2  INSERT INTO t VALUES (1)
        lost-request => {presumed.rstrip("; ") or "nothing"}
        proxy-502 => {presumed}INSERT at the failed place
    """
    check(trace, first_threaded=first_threaded)


def test_the_progress_of_another_thread_does_not_end_a_reaction():
    check("""
        threads
        1  INSERT INTO t VALUES (1)  <- lost-request
        2  INSERT INTO t VALUES (2)
        1  INSERT INTO t VALUES (1)
        3  INSERT INTO t VALUES (3)
        2  INSERT INTO t VALUES (2)
        lost-request => INSERT at the failed place; INSERT at a later place
    """)


def test_a_thread_may_continue_its_recovery_after_the_next_fault():
    check("""
        threads
        1  INSERT INTO t VALUES (1)  <- lost-request
        1  INSERT INTO t VALUES (1)
        2  INSERT INTO t VALUES (2)  <- proxy-502
        2  INSERT INTO t VALUES (2)
        -  SELECT count() FROM t
        lost-request => presumed; INSERT at the failed place
        proxy-502 => presumed; INSERT at the failed place; SELECT at no place (text)
    """)
