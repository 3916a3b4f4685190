"""Runs a scenario in asyncio's default callback order and prints its transcript."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial

from clickhouse_sim.simulation.harness.cluster import SimulatedCluster
from clickhouse_sim.simulation.harness.recording import Recording
from clickhouse_sim.simulation.harness.sharded import ShardedCluster
from clickhouse_sim.simulation.model.client_history import block_of
from clickhouse_sim.simulation.model.errors import ScenarioError
from clickhouse_sim.simulation.model.standard_table import DEFINITION, TABLE
from clickhouse_sim.simulation.properties.broken import INVARIANTS, PropertyBroken
from clickhouse_sim.simulation.properties.no_unhandled_exception import run_checked
from clickhouse_sim.simulation.scenarios.expectations import EXPECTATIONS, cluster_work, unmet
from clickhouse_sim.simulation.scenarios.faults import ScenarioFaults
from clickhouse_sim.simulation.scenarios.narrator import Narrator, outcome_text
from clickhouse_sim.simulation.scenarios.scenario import Scenario, Step
from clickhouse_sim.simulation.scenarios.sql import Link
from clickhouse_sim.simulation.scenarios.tables import ScenarioTables
from clickhouse_sim.simulation.world.loop import SimulatedLoop, SimulationError
from clickhouse_sim.simulation.world.tape import Tape
from clickhouse_sim.sql.context import CLI
from clickhouse_sim.sql.lexer import tokens
from clickhouse_sim.sql.query_settings import insert_options
from clickhouse_sim.sql.session import Session
from clickhouse_sim.sql.statements import parse_statements
from clickhouse_sim.sql.view_select import ViewEngine
from replica.api.commands import InsertOptions
from replica.api.errors import ClickHouseError, NetworkError
from replica.definition.sql_engine.syntax import parse, settings_of
from replica.protocol.topology import Shard, Topology

EXPECTED = INVARIANTS.add("an expectation of the scenario")
_LONGEST_WAIT_SECONDS = 3600
_PRINTED_MARKS = frozenset("+P~eLC")
_POLL_SECONDS = 0.01
_LONGEST_APPROACH_SECONDS = 30


def play_scenario(
    scenario: Scenario, tell: Callable[[str], None], recording: Recording, tape: Tape, most_steps: int | None = None
) -> None:
    """Run a scenario, passing each line of its transcript to `tell`.

    Raises PropertyBroken, also for an unmet expectation, ScenarioError for a line that cannot run and after
    `most_steps` steps, and SimulationError.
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
        self._begun: dict[str, asyncio.Task[str]] = {}
        self._sessions: dict[str, Session] = {}
        self._faults = ScenarioFaults(lambda: self._cluster)
        lost = any(step.kind == "lose disk" or step.values.get("fault") == "lost-disk" for step in scenario.steps)
        self._tables = ScenarioTables(lambda: self._cluster, disks_are_lost=lost, shards=len(scenario.shards) or 1)
        self._tables.on_broken = self._record_violation
        for step in scenario.steps:
            _check_sql(step)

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
        self._narrator = Narrator(self._recording, self._cluster, self._tables.rows, self._faults, self._after_step)
        self._narrator.begin(self._table[1])
        self._last_runner: asyncio.Future[asyncio.Task[str]] = asyncio.get_running_loop().create_future()
        self._start_runner()
        (await self._last_runner).result()
        async for loss in self._tables.losses(self._cluster):
            self._print(f"LOST: {loss}")
        is_open_ended = bool(scenario.steps) and scenario.steps[-1].kind == "run on"
        if not is_open_ended and (unreached := next(self._faults.unreached(), None)):
            raise PropertyBroken(EXPECTED, unreached)
        await self._session.close()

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
            self._tables.line = step.line
            self._running = step
            self._narrator.begin_line(step)
            with _mistakes_in(f"line {step.line}: {step.text!r}"):
                outcome = await self._take(step)
                is_expected = not step.expected or _matches(outcome, step.expected)
            if self._running is not step:
                return outcome
            self._running = None
            self._narrator.end_line(step)
            self._print_line(step, outcome)
            self._tables.check()
            if not is_expected:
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
            self._begun[step.values["who"]] = self._runner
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
                return await self._request(step)
            case "begin" | "begin asking":
                self._begun[step.values["who"]] = asyncio.create_task(self._request(step))
            case "answer":
                return await self._pending(step)
            case "cancel":
                self._pending(step).cancel()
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
            case "at point":
                await self._wait_for_pause(step)
            case kind if kind in EXPECTATIONS:
                if problem := await unmet(step, self._cluster, self._table, self._session):
                    raise PropertyBroken(EXPECTED, f"line {step.line}: {step.text!r}, but {problem}")
            case _:
                self._faults.inject(step)
        return ""

    async def _request(self, step: Step) -> str:
        link = self._link(step.values["who"], step.values["replica"])
        try:
            if "sql" in step.values:
                result = await link.run(
                    step.values["sql"], self._sessions.setdefault(step.values["who"], Session(CLI))
                )
            else:
                result = await link.send(self._table, _options(step), block_of(int(step.values["block"])))
        except ClickHouseError as problem:
            self._narrator.answered(step, problem)
            return "unknown" if isinstance(problem, NetworkError) else f"refused ({problem.name})"
        self._narrator.answered(step, result)
        return outcome_text(result)

    def _pending(self, step: Step) -> asyncio.Task[str]:
        try:
            return self._begun.pop(step.values["who"])
        except KeyError:
            raise ScenarioError(f"line {step.line}: {step.values['who']} has no pending request") from None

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


def _check_sql(step: Step) -> None:
    """Report invalid SQL and settings before the run begins."""
    try:
        _options(step)
        if "sql" in step.values:
            parse_statements(step.values["sql"])
    except ClickHouseError as problem:
        raise ScenarioError(f"line {step.line}: {problem.message}") from problem


def _options(step: Step) -> InsertOptions:
    settings = settings_of(parse(f"SET {step.values['settings']}")) if "settings" in step.values else {}
    return insert_options({"insert_deduplication_token": step.values.get("token", ""), **settings})


def _matches(outcome: str, expected: str) -> bool:
    if expected.startswith("rows "):
        return [each[0] for each in tokens(outcome)] == [each[0] for each in tokens(expected)]
    return expected in (outcome, outcome.partition(" (")[0])
