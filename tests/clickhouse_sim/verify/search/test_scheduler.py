"""The scheduler on virtual time: concurrent runs reach the verdict of one job, in a bounded time."""

import math
import random
from functools import partial
from itertools import count, cycle, pairwise
from types import SimpleNamespace

import pytest

from clickhouse_sim.faults.catalog import FAULTS
from clickhouse_sim.verify import verification
from clickhouse_sim.verify.history.schedule import Injection
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.search.execution import execution
from clickhouse_sim.verify.search.plan.duration import Durations, Timing
from clickhouse_sim.verify.search.plan.stages import Purpose
from clickhouse_sim.verify.search.progress import Watcher
from clickhouse_sim.verify.search.scheduling import throttle
from clickhouse_sim.verify.search.scheduling.throttle import Throttle
from replica.api.errors import ClickHouseError, TooManyParts
from tests.clickhouse_sim.verify.search.virtual_machine import (
    LONG_OUTAGE_SECONDS,
    RUN_TIMEOUT_SECONDS,
    Costs,
    VirtualMachine,
)

pytestmark = pytest.mark.usefixtures("no_clock_tick")

IMPATIENT = Costs(request=0.3, delay=10, client_timeout=1.0)


def loader(on_error="retry", batches=3, truncates=False, times_out=False):
    tokens = count()

    async def send(action):
        while True:
            try:
                return await action()
            except ClickHouseError:
                if on_error == "exit":
                    raise
                if on_error == "drop":
                    return None

    async def insert(session, batch):
        await session.insert("events", [batch], f"token {next(tokens)}" if on_error == "new token" else "")

    async def program(session):
        session.times_out = times_out
        if truncates:
            await send(partial(session.truncate, "events"))
        for batch in range(batches):
            await send(partial(insert, session, batch))

    return program


def outcome(report):
    return report.verdict, {cells.gap for cells in report.coverage} - {"not-run", "behind-finding"}


def test_runs_that_wake_together_stall_an_impatient_client_unless_load_is_shed(monkeypatch):
    """Each run is admitted while the others wait in their delay, and has most of its work after it."""

    def verified(jobs):
        machine = VirtualMachine(IMPATIENT, jobs=jobs)
        options = {"faults": ("slow-request", "stalled-request", "slow-response"), "positions": (1, 2, 3)}
        assert machine.verify(monkeypatch, loader(batches=16), **options).passed
        return machine

    serial, shedding = verified(1), verified(32)
    monkeypatch.setattr(throttle, "_STALL_SECONDS", math.inf)
    stalling = verified(32)
    assert shedding.longest_silence < RUN_TIMEOUT_SECONDS / 2 < RUN_TIMEOUT_SECONDS < stalling.longest_silence
    assert shedding.now < serial.now < stalling.now


@pytest.mark.parametrize(("backoff", "mostly_waits"), [(0.015, False), (0.5, True)])
def test_a_client_without_a_backoff_does_not_count_as_waiting(backoff, mostly_waits):
    durations = Durations(Options(()), run_seconds=0.5)
    durations.add([Timing(0, backoff)])
    assert durations.mostly_waits((Injection(FAULTS["late-request"], 1, 1),)) is mostly_waits


def compare_with_one_job(monkeypatch, seed):
    rng = random.Random(seed)
    on_error = rng.choice(["retry", "retry", "retry", "new token", "drop", "exit"])
    program = loader(on_error, rng.randint(1, 5), truncates=rng.random() < 0.3, times_out=rng.random() < 0.5)
    costs = Costs(rng.uniform(0.05, 0.3), rng.choice([0.015, 0.1, 1.0]), 1.5, rng.choice([1.0, 1.0, math.inf]))
    cores, busy_cores, period = rng.choice([1, 2, 2, 8]), rng.choice([0, 0, 1, 2]), rng.uniform(5, 60)
    options = {"restart": rng.choice([None, True]), "fail_fast": True}

    def other_work(now):
        return busy_cores * (int(now / period) % 2)

    serial, concurrent = (VirtualMachine(costs, cores, jobs, other_work) for jobs in (1, 16 * cores))
    expected = serial.verify(monkeypatch, program, **options)
    report = concurrent.verify(monkeypatch, program, **options)
    assert outcome(report) == outcome(expected)
    assert concurrent.longest_silence < RUN_TIMEOUT_SECONDS
    assert concurrent.now < 1.5 * serial.now + 60


@pytest.mark.slow
@pytest.mark.sample(8)
@pytest.mark.parametrize("seed", range(200))
def test_any_load_gives_the_verdict_of_one_job_in_a_bounded_time(monkeypatch, seed):
    compare_with_one_job(monkeypatch, seed)


@pytest.mark.slow
def test_after_a_stall_long_faults_keep_to_the_limit_and_even_a_few_are_shed(monkeypatch):
    compare_with_one_job(monkeypatch, seed=60)


@pytest.mark.parametrize(("cores", "seconds", "backoff"), [(1, 0.28, 0.015), (1, 0.28, 1.0), (2, 0.45, 0.1)])
@pytest.mark.usefixtures("all_long_outages")
def test_long_faults_that_overload_the_cores_make_way_for_a_finding(monkeypatch, cores, seconds, backoff):
    machine = VirtualMachine(Costs(seconds, backoff, client_timeout=1.0), cores, jobs=16 * cores)
    assert machine.verify(monkeypatch, loader("new token"), fail_fast=True).verdict == "duplicated"
    assert machine.now < LONG_OUTAGE_SECONDS


def test_a_task_that_ignores_its_cancellation_leads_to_the_fallback(monkeypatch):
    machine = VirtualMachine(Costs(delay=1000))
    machine.ignores_cancel = True
    report = machine.verify(monkeypatch, loader("new token"), fail_fast=True)
    assert (report.verdict, machine.now < 60) == ("duplicated", True)
    assert "because a run did not end within 30 s after it was cancelled" in report.notes[0]


def racing(races, on_error):
    """Return a machine, and a loader whose retry takes a new token until `races` confirmations have missed that."""

    class Machine(VirtualMachine):
        is_alone, vanished = False, 0

        def run_alone(self, task, notify):
            self.is_alone = True
            result = super().run_alone(task, notify)
            self.is_alone = False
            if not result.is_wrong:
                self.vanished += 1
            return result

    machine = Machine(Costs())

    async def program(session):
        has_race = machine.vanished < races and not machine.is_alone
        token = "first"
        while True:
            try:
                return await session.insert("events", [1], token)
            except ClickHouseError as error:
                if on_error == "drop" and error.code == TooManyParts.code:
                    return None
                token = "second" if has_race else token

    return machine, program


@pytest.mark.parametrize(
    ("races", "on_error", "isolated", "verdict", "starts_over"),
    [
        (1, "drop", True, "lost", False),
        (1, "drop", False, "lost", True),
        (1, "retry", True, "exactly once", True),
    ],
)
def test_with_isolated_runs_a_race_waits_for_another_finding(
    monkeypatch, races, on_error, isolated, verdict, starts_over
):
    machine, program = racing(races, on_error)
    report = machine.verify(monkeypatch, program, isolated=isolated, fail_fast=True)
    assert (report.verdict, any("started over" in note for note in report.notes)) == (verdict, starts_over)


def test_the_third_finding_that_vanishes_leads_to_the_fallback(monkeypatch):
    machine, program = racing(math.inf, "retry")
    report = machine.verify(monkeypatch, program, isolated=True, fail_fast=True)
    assert (machine.vanished, "--isolated may be untrue" in report.notes[0]) == (3, True)


def test_a_consumer_that_waits_for_its_lease_is_no_stall(monkeypatch):
    def cancelled_tasks(source_wait):
        cancelled, workload = [], execution.Execution.workload

        class Recording(VirtualMachine):
            def cancel(self, task):
                cancelled.append(task)
                super().cancel(task)

        with monkeypatch.context() as patch:
            patch.setattr(
                execution.Execution, "workload", lambda self: workload(self)._replace(source_wait=source_wait)
            )
            machine = Recording(Costs(delay=30), other_work=lambda now: 2)  # the plan expects no such wait
            assert machine.verify(patch, loader(), faults=("slow-request", "slow-response"), positions=(1, 2)).passed
        return len(cancelled)

    assert cancelled_tasks(40) == 0 < cancelled_tasks(0)


def test_a_consumer_has_its_leases_side_by_side_and_still_a_whole_outage(monkeypatch):
    tasks = []

    class Recording(VirtualMachine):
        def submit(self, task):
            tasks.append(task)
            super().submit(task)

    async def consumer(session):
        session.history.traffic.services["broker"] = ""
        await loader("exit")(session)

    options = {"until_idle": 1, "restart": True, "accept": ("unfaulted-source",)}  # the broker is only a name
    assert Recording(Costs()).verify(monkeypatch, consumer, **options).passed
    probes = [task for task in tasks if task.purpose is Purpose.PROBES]
    kills = [task for task in tasks if task.cells[0].fault.ends_program]
    assert max(task.number for task in kills) < min(task.number for task in probes)
    assert all(len({cell.place for cell in task.cells}) == len(task.cells) for task in probes)
    assert any(task.purpose is Purpose.WHOLE_OUTAGE for task in tasks)
    outage = next(task for task in tasks if task.cells[0].fault.name == "too-many-parts-outage")
    assert outage.number < max(task.number for task in kills)  # a limit on deliveries shows before most leases


def test_an_outage_of_a_consumer_counts_as_a_wait_until_its_backoff_is_measured():
    outage, options = (Injection(FAULTS["too-many-parts-outage"], 1, 1),), Options(("daemon",))
    consumer = Durations(options, run_seconds=1.0, lease=4.0)
    assert consumer.mostly_waits(outage)
    assert not Durations(options, run_seconds=1.0).mostly_waits(outage)
    consumer.add([Timing(restarts=0.0, backoff=0.0)])
    assert not consumer.mostly_waits(outage)


@pytest.mark.parametrize(
    ("source_wait", "first"), [(0, "kill-program-before-insert"), (105, "kill-program-in-outage")]
)
def test_with_a_lease_a_kill_after_a_hang_is_confirmed_first(monkeypatch, source_wait, first):
    class Hanging(VirtualMachine):
        def _take_time(self, seen, check):
            is_hang = seen.conditions.schedule[0].fault.name == "kill-program-in-outage"
            return super()._take_time(super()._take_time(seen, check) if is_hang else seen, check)

    async def consumer(session):
        if not session.files:
            session.files["committed"] = True
            await session.insert("events", [1])

    workload = execution.Execution.workload
    monkeypatch.setattr(
        execution.Execution, "workload", lambda self: workload(self)._replace(source_wait=source_wait)
    )
    faults = ("kill-program-before-insert", "kill-program-in-outage")
    report = Hanging(Costs(request=1)).verify(monkeypatch, consumer, faults=faults, fail_fast=True)
    assert report.findings()[0][0].fault == first


def test_no_task_starts_between_a_new_gap_and_its_confirmation(monkeypatch):
    events = []

    class Recording(VirtualMachine):
        def submit(self, task):
            events.append("confirmation" if task.is_confirmation else "start")
            super().submit(task)

        def finished(self, notify):
            ended = super().finished(notify)
            events.extend("gap" for _, result in ended if result and result.findings)
            return ended

    Recording(Costs()).verify(monkeypatch, loader("exit"))
    assert set(events[events.index("gap") : events.index("confirmation")]) == {"gap"}


@pytest.mark.parametrize(("reads", "is_divided"), [(False, False), (True, True)])
def test_a_sweep_of_delays_is_divided_if_variants_will_repeat_it(monkeypatch, reads, is_divided):
    places = []

    class Recording(VirtualMachine):
        def submit(self, task):
            if task.group.is_delay:
                places.append(len(task.cells))
            super().submit(task)

    async def program(session):
        if reads:
            await session.select("events")
        await loader()(session)

    # Constructed runs have a short --delay. Plan for the default one, and for a cluster with work to do.
    monkeypatch.setattr(execution, "Durations", lambda *_: Durations(Options(()), run_seconds=1, server_seconds=0.8))
    Recording(Costs()).verify(monkeypatch, program, budget=60)
    assert (max(places) == 1) is is_divided


def test_nothing_runs_on_after_the_budget(monkeypatch):
    machine = VirtualMachine(Costs(backoff=1.0, delay=1000))
    report = machine.verify(monkeypatch, loader(), budget=20)
    assert (report.gaps()["budget"] > 0, machine.now < 21) == (True, True)


@pytest.mark.parametrize("jobs", [1, 32])
def test_progress_is_shown_each_second_while_no_cell_is_decided(monkeypatch, jobs):
    machine, shown, runs = VirtualMachine(Costs(delay=20), jobs=jobs), [], []
    watcher = Watcher()
    watcher.ran = runs.append
    verify = partial(verification.verify, progress=lambda *_: shown.append(machine.now), watcher=watcher)
    monkeypatch.setattr(verification, "verify", verify)
    report = machine.verify(monkeypatch, loader(batches=1), faults=("slow-request", "lost-request"))
    assert (machine.now > 20, max(later - earlier for earlier, later in pairwise(shown)) < 1.2) == (True, True)
    assert (runs[0], runs == sorted(runs), runs[-1] >= report.executions - 1) == (2, True, True)


@pytest.mark.parametrize(("jobs", "other_work"), [(1, 0), (32, 0), (32, 6)])
@pytest.mark.parametrize("backoff", [0.015, 0.5])
def test_the_first_forecast_follows_the_measured_progress(monkeypatch, jobs, other_work, backoff):
    machine, totals = VirtualMachine(Costs(backoff=backoff), jobs=jobs, other_work=lambda now: other_work), []
    watcher = Watcher()
    watcher.forecast = lambda seconds, *_: totals.append(machine.now + seconds)
    monkeypatch.setattr(verification, "verify", partial(verification.verify, watcher=watcher))
    machine.verify(monkeypatch, loader(truncates=True))
    (total,) = totals
    assert 0.5 < total / machine.now < 2


@pytest.mark.parametrize(("busy", "idle_cores", "admits"), [(2, 0, True), (3, 0, False), (12, 1, True)])
def test_further_tasks_start_only_on_idle_cores(busy, idle_cores, admits):
    now = 0.0
    limits, now = Throttle(32, 2, lambda: now, SimpleNamespace(idle_cores=lambda: idle_cores)), 1.0
    limits.tick()
    assert limits.admits(busy, busy) is admits
    limits.on_start()
    assert not limits.admits(busy + 1, busy + 1)


@pytest.mark.parametrize(("idle_cores", "kept"), [([0], 10), ([0, 0.2, 0.9], 10), ([1.8], 20)])
def test_overdue_runs_are_shed_unless_the_cores_are_mostly_idle(idle_cores, kept):
    now, samples = 0.0, cycle(idle_cores)
    limits = Throttle(32, 2, lambda: now, SimpleNamespace(idle_cores=lambda: next(samples)))
    while (now := now + 0.1) < 10:
        limits.tick()
    assert limits.shed([(1.0, 10.0)] * 20) == kept


def test_the_limit_is_half_of_what_ran_and_returns_more_slowly_each_time():
    limits, seen = Throttle(32, 2, lambda: 0.0, None), []
    for running in (9, 8):
        limits.halve(running)
        seen.append(limits.limit)
        for _ in range(8):
            limits.on_task_ended()
        seen.append(limits.limit)
    assert seen == [4, 8, 4, 6]
