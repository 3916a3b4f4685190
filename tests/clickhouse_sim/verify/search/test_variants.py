"""The facts of a run that call for each variant, and the outcome that counts. The runs are constructed."""

from collections import Counter
from dataclasses import fields, is_dataclass, replace
from enum import Enum
from types import ModuleType, NoneType

import pyarrow as pa
import pytest

from clickhouse_sim.faults.catalog import FAULTS, Kind
from clickhouse_sim.verify.coverage import Verdict
from clickhouse_sim.verify.history.attempts import Attempt
from clickhouse_sim.verify.history.conditions import (
    BalancerConditions,
    ClockConditions,
    Conditions,
    OtherClientConditions,
    Reversal,
    Staleness,
)
from clickhouse_sim.verify.history.live_rows import LiveRows
from clickhouse_sim.verify.history.observation import Exit, Observation
from clickhouse_sim.verify.history.schedule import Injection
from clickhouse_sim.verify.history.statements import NO_RESPONSE, History, Hit
from clickhouse_sim.verify.history.tables import Contents, Definition, Roles, Tables
from clickhouse_sim.verify.history.usual_rows import UsualRows
from clickhouse_sim.verify.judge.judgement import PASSED, Judgement
from clickhouse_sim.verify.reports.html_report import html_page
from clickhouse_sim.verify.search import experiment
from clickhouse_sim.verify.search.experiment import Experiment, Superseded
from clickhouse_sim.verify.search.plan.traits import Traits
from clickhouse_sim.verify.search.variants import redelivery
from clickhouse_sim.verify.search.variants.knowledge import Knowledge, Patience
from clickhouse_sim.verify.search.variants.variants import OTHERS, VARIANTS, up_to
from clickhouse_sim.verify.statements.description import facts_of
from replica.api.commands import InsertOptions, KillMutation, RowSource
from replica.protocol.topology import Topology
from tests.clickhouse_sim.verify.constructed import TOPOLOGY, verified

SENT = [("TRUNCATE stage", Kind.CHANGE), ("SELECT id FROM stage", Kind.READ), ("TRUNCATE events", Kind.CHANGE)]


def constructed(conditions, change=lambda history, conditions: None):
    """The first fault fails the last statement, which is retried. `change` returns True to lose the row."""
    history, faults = History(), [cell for cell in conditions.schedule if not cell.is_lag]
    sent = [*SENT, SENT[-1]] if faults else SENT
    for number, (sql, kind) in enumerate(sent, start=1):
        statement = history.add("r1", sql)
        statement.kind, statement.ended, statement.usual_number = kind, statement.started, min(number, 3)
    history.started = history.statements[0].started
    for cell in faults:
        failed = history.statements[2]
        failed.fault, failed.error = cell.fault.name, NO_RESPONSE
        history.hits.append(Hit(cell, failed, None, 0, ""))
    rows = Counter() if change(history, conditions) else Counter([("1",)])
    tables = Tables({"default.events": Contents(("id",), {"r1": rows}, Roles())}, {})
    return Observation(TOPOLOGY, history, Exit(0, restarts=history.restarts), tables, conditions=conditions)


def searched(fault, change, **conditions):
    """Return the variant of each run after the first, and the judgement."""
    made, clean = [], constructed(Conditions())

    def observe(conditions, limit):
        made.append(conditions.variant)
        return constructed(conditions, change)

    known = Knowledge(clean, Traits(clean, clean), 80.0, Patience())
    _, judgement = Experiment(observe, Conditions(**conditions), known, {}, {}).outcome(
        (Injection(FAULTS[fault], 0, 3),)
    )
    return made[1:], judgement


def nothing(history, conditions):
    pass


def unseen(history, conditions):
    history.unseen = history.hits[0]


def left_early(history, conditions):
    history.has_left_early = conditions.clock.next_second


def stale(history, conditions):
    if conditions.lag.staleness is not Staleness.NONE:
        history.statements[-1].stale = {"default.stage": history.statements[:1]}


def reads_elsewhere(history, conditions):
    history.statements[-1].reads, history.statements[-1].replica = {"default.stage"}, "r2"


def kills_mutation(history, conditions):
    history.statements[0].commands.append(KillMutation("default", "stage", "1"))
    history.statements[0].mutated_parts = 3


def remote_change(history, conditions):
    history.has_remote_change = not conditions.lag.initiator_executes


def overtaken(history, conditions):
    history.hits[0].statement.overtakers = ["read", "change", "read"]


def overtaken_copy(history, conditions):
    hit = history.hits[0]
    hit.attempt = Attempt(1, "r1", "default.events", InsertOptions(row_source=RowSource.STABLE_SELECT), pa.table({}))
    hit.statement.attempts, hit.statement.reads = [hit.attempt], {"default.stage"}
    hit.statement.overtakers = ["change"]


def abandoned(history, conditions):
    history.could_fail_over = True


def kills_query(history, conditions):
    history.statements[-1].facts = facts_of("KILL QUERY WHERE query_id = 'a' SYNC")


def noticed(history, conditions):
    history.hits[0].statement.is_noticed = True


def resumed(history, conditions):
    history.statements[1].reads = {"default.stage"}
    history.restarts = history.statements[-1].start = 1


@pytest.mark.parametrize(
    ("fault", "change", "expected"),
    [
        ("proxy-502", nothing, []),
        ("lost-response", nothing, ["next-second"]),
        ("proxy-502", unseen, ["busy-machine"] * 2),
        ("proxy-502", stale, ["no-lag"]),
        ("proxy-502", reads_elsewhere, ["more-lag"]),
        ("proxy-502", kills_mutation, ["half-done-mutation"] * 6),
        ("lag", remote_change, ["initiator-executes"]),
        ("proxy-504-late", overtaken, ["earlier-end"] * 2),
        ("proxy-504-late", abandoned, ["failover"]),
        ("proxy-504-late", kills_query, ["late-kill"]),
        ("proxy-504-late", noticed, ["failed-request"]),
        ("proxy-502", resumed, ["reversed-order"]),
    ],
)
def test_a_fact_calls_for_its_variant_alone(fault, change, expected):
    assert searched(fault, change)[0] == expected


def test_a_variant_gets_those_within_it():
    def change(history, conditions):
        stale(history, conditions)
        abandoned(history, conditions)

    assert searched("proxy-504-late", change)[0] == ["no-lag", "failover", "no-lag"]


def test_a_timeout_during_the_wait_is_a_gap_unless_rows_are_wrong():
    made, judgement = searched("proxy-502-after", left_early, clock=ClockConditions(next_second=True))
    assert (made, judgement.gap) == (["second-chance", "no-wait"], "short-timeout")


@pytest.mark.parametrize(("wrong_without_lag", "is_due_to_lag"), [(False, True), (True, False)])
def test_lag_is_blamed_only_if_the_rows_are_right_without_it(wrong_without_lag, is_due_to_lag):
    def change(history, conditions):
        stale(history, conditions)
        abandoned(history, conditions)
        return wrong_without_lag or conditions.lag.staleness is not Staleness.NONE

    made, judgement = searched("proxy-504-late", change)
    assert (made, judgement.verdict, judgement.is_due_to_lag) == (["no-lag"], Verdict.LOST, is_due_to_lag)


def test_the_order_is_blamed_if_the_rows_are_right_in_the_usual_one():
    def change(history, conditions):
        history.statements[1].is_reordered = conditions.servers.reversal is not Reversal.NONE
        return history.statements[1].is_reordered

    made, judgement = searched("proxy-502", change)
    assert (made, judgement.verdict, judgement.is_due_to_order) == (["usual-order"], Verdict.LOST, True)


@pytest.mark.parametrize(
    ("status", "fires", "gap"), [(1, True, "restart-failed"), (None, True, "timeout"), (0, False, "")]
)
def test_a_restart_that_cannot_finish_after_reversed_rows_is_no_pass(status, fires, gap):
    made, clean = [], constructed(Conditions())

    def resumes(history, conditions):
        history.statements[1].reads.add("default.stage")
        history.restarts = history.statements[-1].start = 1

    def observe(conditions, limit):
        made.append(conditions.variant)
        seen = constructed(conditions, resumes)
        if conditions.servers.reversal is not Reversal.BEFORE_FAULT:
            return seen
        if not fires:
            seen.history.hits.clear()
        return replace(seen, exit=Exit(status, restarts=1))

    known = Knowledge(clean, Traits(clean, clean), 80.0, Patience())
    _, judgement = Experiment(observe, Conditions(), known, {}, {}).outcome((Injection(FAULTS["proxy-502"], 0, 3),))
    assert (made[-1], judgement.gap) == ("reversed-order", gap)


@pytest.mark.parametrize(("waits", "variant"), [(True, "same-second"), (False, "next-second")])
def test_the_other_second_can_be_the_wrong_one(waits, variant):
    made, judgement = searched(
        "lost-response",
        lambda _, given: given.clock.next_second is not waits,
        clock=ClockConditions(next_second=waits),
    )
    assert (made, judgement.verdict, judgement.is_due_to_clock) == ([variant], Verdict.LOST, True)


def test_a_daemon_that_was_stopped_before_its_retry_gets_longer():
    made, clean = [], constructed(Conditions())

    def observe(conditions, limit):
        made.append((conditions.variant, conditions.process.backoff))
        seen = constructed(conditions, lambda history, given: not given.process.backoff and history.statements.pop())
        return replace(seen, exit=Exit(0, stopped_at=float("inf")))

    known = Knowledge(clean, Traits(clean, clean), 80.0, Patience())
    _, judgement = Experiment(observe, Conditions(), known, {}, {}).outcome((Injection(FAULTS["proxy-502"], 0, 3),))
    assert judgement.passed
    assert made == [("", 0.0), ("long-backoff", 80.0), ("later-stop", 80.0)]


def test_a_daemon_that_has_dropped_a_batch_gets_the_long_wait_once_and_no_later_stop():
    made, clean = [], constructed(Conditions())

    def observe(conditions, limit):
        made.append(conditions.variant)
        seen = constructed(conditions, lambda history, given: history.statements.pop())
        return replace(seen, exit=Exit(0, stopped_at=float("inf")))

    known = Knowledge(clean, Traits(clean, clean), 80.0, Patience())
    _, judgement = Experiment(observe, Conditions(), known, {}, {}).outcome((Injection(FAULTS["proxy-502"], 0, 3),))
    assert (judgement.verdict, made) == (Verdict.LOST, ["", "long-backoff"])


@pytest.mark.parametrize(("other_needed_it", "finished"), [(False, [""]), (True, ["", "later-stop"])])
def test_a_later_stop_ends_once_another_job_has_found_it_needless(other_needed_it, finished):
    made, clean, others = [], constructed(Conditions()), Patience()

    def observe(conditions, limit):
        nonlocal others
        if conditions.process.lingers:
            others = replace(known.patience, lingers=other_needed_it)
            if known.is_superseded():
                raise Superseded
        made.append(conditions.variant)
        return replace(constructed(conditions), exit=Exit(0, stopped_at=1e-9))

    known = Knowledge(clean, Traits(clean, clean), 80.0, Patience(), of_others=lambda: others)
    _, judgement = Experiment(observe, Conditions(), known, {}, {}).outcome((Injection(FAULTS["proxy-502"], 0, 3),))
    assert (judgement.passed, made, known.is_superseded) == (True, finished, None)


def test_no_variant_contains_itself():
    names = [variant.name for variant in VARIANTS]
    assert len(set(names)) == len(names)
    assert all(variant.within in ("", *names[:index]) for index, variant in enumerate(VARIANTS))


def test_reports_show_each_variant_as_run_or_not_needed(monkeypatch):
    async def program(session):
        await session.truncate("events")
        await session.insert("events", [1])

    report, runs = verified(monkeypatch, program, faults=("lost-response",), restart=True)
    shown = {variant["name"]: (variant["status"], variant["executions"]) for variant in report.record()["variants"]}
    repeated = sum(seen.conditions.variant == "next-second" for seen in runs)
    assert list(shown) == [variant.name for variant in VARIANTS]
    assert repeated
    assert shown["next-second"] == ("run", repeated)
    assert shown["more-lag"] == ("not needed", 0)
    assert "<td>more-lag</td><td>With all writes missing on other replicas</td><td>not needed</td>" in html_page(
        report
    )


def skipped_wait(history, conditions):
    history.skipped_waits = history.hits[:1]


def not_retried(history, conditions):
    history.statements.pop()


def two_late_writes(history, conditions):
    stale(history, conditions)
    history.statements[0].write_numbers = {"default.stage": 1, "default.events": 2}


def two_connections(history, conditions):
    history.statements[1].connection, history.statements[1].reads = 2, {"default.stage"}


def reordered_and_lost(history, conditions):
    history.statements[1].is_reordered = True
    return True


def reads_uncertain_part(history, conditions):
    history.statements[-1].uncertain_reads.add("default.stage")
    return True


def moves_on(history, conditions):
    history.statements[-1].replica = "r2"


def refused_rewrite(history, conditions):
    read = history.statements[1]
    read.is_rewritten, read.error, read.refusal = True, "SYNTAX_ERROR", "Syntax error"


def repeated_file(history, conditions):
    history.could_resume = True


# For each variant, a fault and a run that call for it.
CALLS = {
    "busy-machine": ("proxy-502", unseen),
    "all-waits": ("proxy-502", skipped_wait),
    "second-chance": ("proxy-502", left_early),
    "no-wait": ("proxy-502", left_early),
    "late-redelivery": ("proxy-502", reordered_and_lost),
    "long-backoff": ("proxy-502", not_retried),
    "cold-start": ("proxy-502", resumed),
    "later-stop": ("proxy-502", nothing),
    "resumed-file": ("proxy-502", repeated_file),
    "more-lag": ("proxy-502", reads_elsewhere),
    "half-done-mutation": ("proxy-502", kills_mutation),
    "no-lag": ("proxy-502", stale),
    "initiator-executes": ("lag", remote_change),
    "isolated-reader": ("lag", two_connections),
    "one-late-write": ("lag", two_late_writes),
    "same-server": ("kill-between-commits", moves_on),
    "resolved-part": ("cancelled-in-commit", reads_uncertain_part),
    "failover": ("proxy-504-late", abandoned),
    "earlier-end": ("proxy-504-late", overtaken),
    "late-read": ("proxy-504-late", overtaken_copy),
    "late-kill": ("proxy-504-late", kills_query),
    "failed-request": ("proxy-504-late", noticed),
    "reversed-order": ("proxy-502", resumed),
    "usual-order": ("proxy-502", reordered_and_lost),
    "same-second": ("lost-response", nothing),
    "next-second": ("lost-response", nothing),
    "as-written": ("proxy-502", refused_rewrite),
}


def state_of(value, visited):
    """Return a copy of all data that can be reached from a value, which compares by content."""
    if callable(value) or isinstance(value, str | int | float | Enum | ModuleType | NoneType):
        return value
    if id(value) in visited:
        return id(value)
    visited[id(value)] = value
    if isinstance(value, dict):
        return [(state_of(key, visited), state_of(item, visited)) for key, item in value.items()]
    if isinstance(value, list | tuple | set | frozenset):
        return [state_of(item, visited) for item in value]
    names = [field.name for field in fields(value)] if is_dataclass(value) else getattr(value, "__dict__", ())
    return id(value), {name: state_of(getattr(value, name), visited) for name in names}


def guarded(variant, known):
    """Return a variant whose functions fail if they change their arguments, `known` or their module's variables."""

    def state(function, arguments):
        variables = {name: value for name, value in function.__globals__.items() if not name.startswith("__")}
        return state_of((arguments, known, variables), {})

    def unchanged(function, arguments, call):
        before = state(function, arguments)
        result = call()
        assert state(function, arguments) == before, f"{function.__name__} has changed something"
        return result

    def trigger(search):
        runs = iter(unchanged(variant.trigger, search, lambda: variant.trigger(search)))
        while conditions := unchanged(variant.trigger, search, lambda: next(runs, None)):
            yield conditions

    def guard(function):
        return lambda *arguments: unchanged(function, arguments, lambda: function(*arguments))

    functions = {field.name: getattr(variant, field.name) for field in fields(variant)}
    guards = {name: guard(function) for name, function in functions.items() if callable(function)}
    return replace(variant, **{**guards, "trigger": trigger})


@pytest.mark.parametrize("variant", up_to(OTHERS), ids=lambda variant: variant.name)
def test_a_variant_of_a_live_insert_changes_nothing_itself(monkeypatch, variant):
    """The statement is a copy with a token, and the batch of two live rows is wrong."""
    made, clean = [], replace(constructed(Conditions()), topology=Topology.one_shard(["r1", "r2"]))
    copy, table = clean.history.statements[2], "default.events"
    options = InsertOptions(row_source=RowSource.STABLE_SELECT)
    copy.kind, copy.reads, copy.attempts = Kind.INSERT, {table}, [Attempt(1, "r1", table, options, pa.table({}), 3)]
    clean.history.initial = {table: Counter([Definition(table, "", "", "ReplicatedMergeTree")])}

    def observe(conditions, limit):
        made.append(conditions.variant)
        return constructed(conditions)

    def judge(seen, cell):
        return (
            Judgement(Verdict.LOST)
            if variant.name == "single-row" and not seen.conditions.others.live_row
            else PASSED
        )

    known = Knowledge(clean, Traits(clean, clean), 80.0, Patience())
    monkeypatch.setattr(experiment, "up_to", lambda name: [guarded(variant, known)] if name == OTHERS else [])
    conditions = Conditions(
        others=OtherClientConditions(live={table: LiveRows(table, {"id": "UInt8"}, (("2",), ("3",)))})
    )
    cell = Injection(FAULTS["live-insert"], 0, 3, table=table)
    _, judgement = Experiment(observe, conditions, known, {}, {}, judge_serially=judge).outcome((cell,))
    assert (made[1:], judgement) == ([variant.name] * (2 if variant.name == "single-row" else 1), PASSED)


@pytest.mark.parametrize("variant", VARIANTS[len(up_to(OTHERS)) :], ids=lambda variant: variant.name)
def test_a_variant_changes_nothing_itself(monkeypatch, variant):
    """The program is a daemon with warm starts."""
    fault, change = CALLS[variant.name]
    made, clean = [], constructed(Conditions(), two_connections)

    def observe(conditions, limit):
        made.append(conditions.variant)
        if known.is_superseded:
            assert not known.is_superseded()
        seen = constructed(conditions, change)
        return replace(seen, exit=replace(seen.exit, stopped_at=float("inf"), saved_seconds=0.1))

    known = Knowledge(clean, Traits(clean, clean), 80.0, Patience(waited_in_vain=frozenset([redelivery._RIGHT])))
    monkeypatch.setattr(experiment, "VARIANTS", [guarded(variant, known)])
    conditions = Conditions(
        balancer=BalancerConditions(routing="failover"),
        clock=ClockConditions(next_second=variant.name != "next-second"),
    )
    if variant.name == "late-redelivery":
        conditions = replace(conditions, source=replace(conditions.source, usual_rows=UsualRows.of([], [])))
    Experiment(observe, conditions, known, {}, {}).outcome((Injection(FAULTS[fault], 0, 3),))
    assert variant.name in made
