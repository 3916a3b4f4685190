"""Runs a scenario in asyncio's default callback order and prints its transcript."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial

from clickhouse_sim.simulation.harness.cluster import SimulatedCluster
from clickhouse_sim.simulation.harness.recording import Recording
from clickhouse_sim.simulation.harness.sharded import ShardedCluster
from clickhouse_sim.simulation.model.errors import ScenarioError, WrongRows
from clickhouse_sim.simulation.model.standard_table import DEFINITION, TABLE
from clickhouse_sim.simulation.properties.broken import INVARIANTS, PropertyBroken
from clickhouse_sim.simulation.properties.no_unhandled_exception import run_checked
from clickhouse_sim.simulation.scenarios.clients import Answer, Clients, check_request, is_expected, outcome_text
from clickhouse_sim.simulation.scenarios.expectations import EXPECTATIONS, cluster_work, unmet
from clickhouse_sim.simulation.scenarios.faults import ScenarioFaults
from clickhouse_sim.simulation.scenarios.narrator import Narrator
from clickhouse_sim.simulation.scenarios.scenario import REQUESTS, Scenario, Step
from clickhouse_sim.simulation.scenarios.sql import Link
from clickhouse_sim.simulation.scenarios.tables import ScenarioTables
from clickhouse_sim.simulation.world.loop import SimulatedLoop, SimulationError
from clickhouse_sim.simulation.world.tape import Tape
from clickhouse_sim.sql.query.view_select import ViewEngine
from clickhouse_sim.sql.session.context import CLI, Context
from clickhouse_sim.sql.session.session import Session
from replica.api.errors import ClickHouseError
from replica.definition.sql_engine.syntax import parse
from replica.protocol.quoting import abbreviated
from replica.protocol.topology import Shard, Topology
from replica.protocol.znodes import TableZnodes

EXPECTED = INVARIANTS.add("an expectation of the scenario")
_LONGEST_WAIT_SECONDS = 3600
_PRINTED_MARKS = frozenset("+P~eLC")
_NO_ZNODES = TableZnodes("/not/created/yet")
_POLL_SECONDS = 0.01
_LONGEST_APPROACH_SECONDS = 30


def play_scenario(
    scenario: Scenario, tell: Callable[[str], None], recording: Recording, tape: Tape, most_steps: int | None = None
) -> None:
    """Run a scenario, passing each line of its transcript to `tell`.

    Raises PropertyBroken, also for an unmet expectation, WrongRows, ScenarioError for a line that cannot run and
    after `most_steps` steps, and SimulationError.
    """
    run_checked(_Play(scenario, tell, recording, tape, most_steps).run(), tape)


class _Play:
    """One task, the runner, takes the lines in turn.

    A line with `until step N` is interrupted by starting a new runner for the remaining lines. Nothing differs before
    that moment, so adding `until` to a line keeps the run's past exactly.
    """

    def __init__(
        self,
        scenario: Scenario,
        print_line: Callable[[str], None],
        recording: Recording,
        tape: Tape,
        most_steps: int | None,
    ) -> None:
        self._scenario = scenario
        self._print = print_line
        self._recording = recording
        self._tape = tape
        self._most_steps = most_steps
        self._events_printed = 0
        self._remaining = iter(scenario.steps)
        self._running: Step | None = None
        self._faults = ScenarioFaults(lambda: self._cluster)
        lost = any(step.kind == "lose disk" or step.values.get("fault") == "lost-disk" for step in scenario.steps)
        self._tables = ScenarioTables(lambda: self._cluster, disks_are_lost=lost, shards=len(scenario.shards) or 1)
        self._tables.on_broken = self._record_violation
        for step in scenario.steps:
            check_request(step)

    async def run(self) -> None:
        scenario = self._scenario
        build: Callable[..., SimulatedCluster] = (
            partial(ShardedCluster, self._tape, Topology(tuple(map(Shard, scenario.shards))))
            if scenario.shards
            else partial(SimulatedCluster, self._tape, scenario.replicas, "t", TABLE)
        )
        self._recording.recorder.is_stopped = True
        self._cluster: SimulatedCluster = build(
            recording=self._recording,
            follow=self._tables.follow,
            moved=self._tables.moved,
            settings=scenario.settings,
            query_engine=ViewEngine(),
            fault_points=self._faults.new_injector,
        )
        self._session = await self._cluster.observer()
        await self._create_tables()
        await self._everything_is_done("at the beginning")
        self._events_printed = len(self._recording.events)
        self._print(scenario.title)
        self._clients = Clients(self._link, self._table, self._answered)
        self._narrator = Narrator(
            self._recording, self._cluster, self._tables.rows, self._faults, self._clients, self._after_step
        )
        self._narrator.begin(self._table[1])
        self._last_runner: asyncio.Future[asyncio.Task[str]] = asyncio.get_running_loop().create_future()
        self._start_runner()
        (await self._last_runner).result()
        rows = self._tables.rows
        rows.check()  # a long run has steps without frames
        for alarm in rows.alarms():
            self._print(alarm.text)
        is_open_ended = bool(scenario.steps) and scenario.steps[-1].kind == "run on"
        if not is_open_ended and (unreached := next(self._faults.unreached(), None)):
            raise PropertyBroken(EXPECTED, unreached)
        await self._session.close()
        if rows.unexpected:
            raise WrongRows(rows.unexpected[0].text)

    def _record_violation(self, broken: PropertyBroken | None) -> None:
        assert broken is not None
        self._recording.break_property(broken.property, str(broken))

    # --- the order of the lines ------------------------------------------------------------------------------

    def _start_runner(self) -> None:
        def ended(runner: asyncio.Task[str]) -> None:
            if runner is self._runner and not self._last_runner.done():
                self._last_runner.set_result(runner)

        self._runner = asyncio.create_task(self._take_remaining())
        self._runner.add_done_callback(ended)

    async def _take_remaining(self) -> str:
        """Return the outcome of the line that was interrupted, if any."""
        for step in self._remaining:
            self._running = step
            self._narrator.begin_line(step)
            with _mistakes_in(f"line {step.line}: {step.text!r}"):
                outcome = await self._take(step)
                is_met = not step.expected or is_expected(outcome, step.expected)
            if self._running is not step:
                return outcome
            self._running = None
            self._narrator.end_line(step)
            self._print_line(step, outcome)
            self._tables.check()
            if step.until is not None and (last := self._recording.recorder.steps - 1) < step.until:
                raise ScenarioError(
                    f"line {step.line}: step {step.until} is never reached: the line ends at step {last}"
                )
            if not is_met:
                raise PropertyBroken(EXPECTED, f"line {step.line}: {step.text!r}, but it was {outcome}")
        self._recording.recorder.is_stopped = True
        return ""

    def _after_step(self) -> None:
        step, number = self._running, self._recording.recorder.steps - 1
        if self._most_steps is not None and number > self._most_steps:
            raise ScenarioError(
                f"chsim play shows at most {self._most_steps:,} steps. Act at an earlier step, or run the scenario "
                "with chsim simulate --scenario."
            )
        if step is not None and step.until is not None and number >= step.until:
            self._interrupt(step)

    def _interrupt(self, step: Step) -> None:
        """Leave a request pending, end any other line, and let the next line run before anything else."""
        self._running = None
        self._print_line(step, "")
        self._tables.check()
        if step.kind in ("insert", "ask", "answer"):
            self._clients.leave_pending(step, self._runner)
        elif step.kind != "restart":  # it has to open the checker's next session
            self._runner.cancel()
        self._start_runner()
        loop = asyncio.get_running_loop()
        assert isinstance(loop, SimulatedLoop)
        loop.run_newest_first()

    def _print_line(self, step: Step, outcome: str) -> None:
        """Add a line, and the protocol's events since the previous one, to the transcript."""
        self._print(f"  {step.text.removesuffix(f' -> {step.expected}')}{f'  -> {outcome}' if outcome else ''}")
        for event in self._recording.events[self._events_printed :]:
            if event.kind.mark in _PRINTED_MARKS and event.who not in ("checker", "operator"):
                self._print(f"      {event.kind.mark} {event.full_text}")
        self._events_printed = len(self._recording.events)

    # --- the lines -------------------------------------------------------------------------------------------

    async def _create_tables(self) -> None:
        operator = self._link("operator", self._scenario.replicas[0])
        with _mistakes_in("the table of the scenario"):
            if self._scenario.create_table:
                await operator.run(self._scenario.create_table, Session(CLI), pinned=False)
            if self._tables.first is None:
                self._tables.executing(DEFINITION)
                for name in self._scenario.replicas:
                    await operator.client.execute(name, DEFINITION)
        assert self._tables.first is not None
        self._table = self._cluster.main_table = self._tables.first

    async def _take(self, step: Step) -> str:
        match step.kind:
            case "insert" | "ask":
                return await self._clients.ask(step)
            case "begin" | "begin asking":
                self._clients.begin(step)
            case "answer":
                return await self._clients.take_pending(step)
            case "cancel":
                self._clients.cancel(step)
                self._cluster.world.network.cancel_requests_of(step.values["who"])
            case "wait" | "run on":
                await asyncio.sleep(step.seconds)
            case "note":
                if not self._narrator.add_note(step):
                    raise PropertyBroken(EXPECTED, f"line {step.line}: there is no such step since the last note")
            case "restart":
                self._cluster.world.service.restart()
                self._session = await self._cluster.observer()  # the restart has ended the previous one
            case "quiet":
                await self._everything_is_done(f"line {step.line}")
            case "rows":
                self._expect_alarm(step)
            case "watch":
                self._watch(step)
            case "at point":
                await self._wait_for_pause(step)
            case kind if kind in EXPECTATIONS:
                if problem := await unmet(step, self._cluster, self._table, self._session):
                    raise PropertyBroken(EXPECTED, f"line {step.line}: {step.text!r}, but {problem}")
            case _:
                self._faults.inject(step)
        return ""

    def _answered(self, step: Step, answer: Answer) -> None:
        self._narrator.answered(step, answer)
        if self._running is not step and not self._is_awaited(step):
            self._print(f"      < {step.values['who']}  {abbreviated(step.request, 60)}  -> {outcome_text(answer)}")

    def _is_awaited(self, request: Step) -> bool:
        """Return whether a later line will put the request's answer into the transcript."""
        for step in self._scenario.steps:
            is_later = step.line > request.line and step.values.get("who") == request.values["who"]
            if is_later and step.kind in (*REQUESTS, "answer"):
                return step.kind == "answer" and step.until is None
        return False

    def _expect_alarm(self, step: Step) -> None:
        rows, problem = self._tables.rows, step.values["problem"]
        if not any(alarm.problem == problem for alarm in (*rows.unexpected, *rows.alarms())):
            reason = " ".join(rows.doubts())
            raise PropertyBroken(EXPECTED, f"line {step.line}: {step.text!r}, but none was seen. {reason}".rstrip())
        rows.unexpected = [alarm for alarm in rows.unexpected if alarm.problem != problem]

    def _watch(self, step: Step) -> None:
        name = Context().table_of(parse(f"OPTIMIZE TABLE {step.values['table']}"))  # only parsed, for the name
        self._cluster.watch(name, self._tables.rows.replicated.get(name, _NO_ZNODES))

    async def _wait_for_pause(self, step: Step) -> None:
        for _ in range(round(_LONGEST_APPROACH_SECONDS / _POLL_SECONDS)):
            if any(point == step.values["point"] for point, _ in self._faults.injector(step.values["who"]).held):
                return
            await asyncio.sleep(_POLL_SECONDS)
        raise PropertyBroken(EXPECTED, f"line {step.line}: {step.text!r}, but it has not paused there")

    async def _everything_is_done(self, where: str) -> None:
        try:
            async with asyncio.timeout(_LONGEST_WAIT_SECONDS):
                while await cluster_work(self._cluster):
                    await asyncio.sleep(1)
                await self._cluster.find_tables()
                while not await self._cluster.is_quiet(self._session):
                    await asyncio.sleep(1)
        except TimeoutError:
            left = await cluster_work(self._cluster) or await self._cluster.why_not_quiet(self._session)
            raise PropertyBroken(EXPECTED, f"{where}: after {_LONGEST_WAIT_SECONDS} s {left}") from None

    def _link(self, client: str, replica: str) -> Link:
        return Link(self._cluster, self._cluster.client(client), replica, self._tables)


@contextmanager
def _mistakes_in(where: str) -> Iterator[None]:
    """Report a step that cannot run as a mistake in the scenario."""
    try:
        yield
    except (ClickHouseError, SimulationError) as problem:
        raise ScenarioError(f"{where} cannot be executed: {problem}") from problem
