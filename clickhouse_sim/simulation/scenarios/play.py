"""Runs a scenario in asyncio's default callback order and prints its transcript."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial

from clickhouse_sim.faults.catalog import fault_named
from clickhouse_sim.simulation.harness.cluster import SimulatedCluster
from clickhouse_sim.simulation.harness.recording import Recording
from clickhouse_sim.simulation.harness.sharded import ShardedCluster
from clickhouse_sim.simulation.model.client_history import block_of
from clickhouse_sim.simulation.model.errors import ScenarioError
from clickhouse_sim.simulation.model.standard_table import DEFINITION, TABLE
from clickhouse_sim.simulation.properties.broken import INVARIANTS, PropertyBroken
from clickhouse_sim.simulation.properties.no_unhandled_exception import run_checked
from clickhouse_sim.simulation.scenarios.expectations import EXPECTATIONS, cluster_work, unmet
from clickhouse_sim.simulation.scenarios.fault_points import PausingInjector, SimulatedHost, lose_disk
from clickhouse_sim.simulation.scenarios.scenario import Scenario, Step
from clickhouse_sim.simulation.scenarios.sql import Link
from clickhouse_sim.simulation.scenarios.tables import ScenarioTables
from clickhouse_sim.simulation.world.loop import SimulationError
from clickhouse_sim.simulation.world.marks import Mark
from clickhouse_sim.simulation.world.tape import Tape
from clickhouse_sim.sql.context import CLI
from clickhouse_sim.sql.query_settings import insert_options
from clickhouse_sim.sql.script import tokens
from clickhouse_sim.sql.session import Session
from clickhouse_sim.sql.statements import parse_statements
from clickhouse_sim.sql.view_select import ViewEngine
from replica.api.commands import ArmFault, BlockOutcome, InsertOptions, ListFaults
from replica.api.errors import BadArguments, ClickHouseError, NetworkError
from replica.api.fault_points import Point
from replica.protocol.topology import Shard, Topology
from replica.runtime.environment import Environment
from replica.sql_engine.syntax import parse, settings_of

EXPECTED = INVARIANTS.add("what the scenario expects", "the scenario's expectations hold")
_LONGEST_WAIT_SECONDS = 3600
_PRINTED_MARKS = frozenset(
    {Mark.LOG_WRITTEN, Mark.CONFLICT, Mark.LOST, Mark.CLONED, Mark.PART_REGISTERED, Mark.SESSION_EXPIRED}
)
# How the multis of a replica begin.
_MULTIS = {"commit": "Create,Delete", "block number": "CheckNotExists,Create", "pull": "Create,SetData"}
_POLL_SECONDS = 0.01
_LONGEST_APPROACH_SECONDS = 30


def play_scenario(scenario: Scenario, tell: Callable[[str], None], recording: Recording, tape: Tape) -> None:
    """Run a scenario, passing each line of its transcript to `tell`.

    Raises PropertyBroken, also for an unmet expectation, ScenarioError for a step that cannot run, and
    SimulationError.
    """
    run_checked(_Play(scenario, tell, recording, tape).run(), tape)


class _Play:
    def __init__(
        self, scenario: Scenario, print_line: Callable[[str], None], recording: Recording, tape: Tape
    ) -> None:
        self._scenario = scenario
        self._print = print_line
        self._recording = recording
        self._tape = tape
        self._events_printed = 0
        self._begun: dict[str, asyncio.Task[str]] = {}
        self._sessions: dict[str, Session] = {}
        self._injectors: list[tuple[str, PausingInjector]] = []
        lost = any(step.kind == "lose disk" or step.values.get("fault") == "lost-disk" for step in scenario.steps)
        self._tables = ScenarioTables(
            lambda name, path: lost or self._cluster.is_safe(name, path),
            disks_are_lost=lost,
            shards=len(scenario.shards) or 1,
        )
        for step in scenario.steps:
            _check_sql(step)

    async def run(self) -> None:
        scenario = self._scenario
        build: Callable[..., SimulatedCluster] = (
            partial(ShardedCluster, self._tape, Topology(tuple(map(Shard, scenario.shards))))
            if scenario.shards
            else partial(SimulatedCluster, self._tape, scenario.replicas, "t", TABLE)
        )
        self._cluster = build(
            recording=self._recording,
            follow=self._tables.follow,
            moved=self._tables.moved,
            query_engine=ViewEngine(),
            fault_points=self._new_injector,
        )
        self._session = await self._cluster.observer()
        await self._create_tables()
        await self._everything_is_done("at the beginning")
        self._events_printed = len(self._recording.events)
        self._print(scenario.title)
        for step in scenario.steps:
            self._tables.line = step.line
            with _mistakes_in(f"line {step.line}: {step.text!r}"):
                outcome = await self._take(step)
                is_expected = not step.expected or _matches(outcome, step.expected)
            self._print(f"  {step.text.removesuffix(f' -> {step.expected}')}{f'  -> {outcome}' if outcome else ''}")
            self._print_events()
            self._tables.check()
            if not is_expected:
                raise PropertyBroken(EXPECTED, f"line {step.line}: {step.text!r}, but it was {outcome}")
        async for loss in self._tables.losses(self._cluster):
            self._print(f"LOST: {loss}")
        for name, injector in self._injectors:
            if unused := injector.pauses + [
                row["fault"] for row in injector.execute(ListFaults()) if not row["fired"]
            ]:
                raise PropertyBroken(EXPECTED, f"{name} never reached {unused[0]}")
        await self._session.close()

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

    def _new_injector(self, name: str, environment: Environment) -> PausingInjector:
        injector = PausingInjector(SimulatedHost(lambda: self._cluster.world, name), environment.coordinator)
        self._injectors.append((name, injector))
        return injector

    def _injector(self, name: str) -> PausingInjector:
        self._cluster.world.life(name)  # raises if it is down
        return dict(self._injectors)[name]

    def _print_events(self) -> None:
        """Add the protocol's events since the last step to the transcript."""
        for event in self._recording.events[self._events_printed :]:
            if event.mark in _PRINTED_MARKS and event.who not in ("checker", "operator"):
                self._print(f"      {event.mark.value} {event.who}  {event.what}")
        self._events_printed = len(self._recording.events)

    # --- steps -----------------------------------------------------------------------------------------------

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
            case "wait":
                await asyncio.sleep(float(step.values["seconds"]))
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
                self._fault(step)
        return ""

    def _fault(self, step: Step) -> None:
        world, network = self._cluster.world, self._cluster.world.network
        who, other = step.values.get("who", ""), step.values.get("other", "")
        match step.kind:
            case "crash" | "power":
                world.crash(who, lose_unsynced=step.kind == "power")
            case "lose disk":
                lose_disk(world, who)
            case "fault":
                fault = fault_named(step.values["fault"])
                if not fault.needs_verify and (fault.is_held or fault.needs_http or not fault.point):
                    raise BadArguments(f"{fault.name} needs an HTTP or native client: use `chsim fault` or verify")
                self._injector(who).execute(ArmFault(fault.name))
            case "pause at":
                self._injector(who).pauses.append(Point(step.values["point"]))
            case "continue":
                self._injector(who).release()
            case "start":
                self._cluster.start(who)
            case "pause":
                world.pause(who)
            case "resume":
                world.resume(who)
            case "cut":
                network.cut(who, other)
            case "heal":
                network.heal(who, other)
            case "lose reply":
                network.lose_next_reply(who, _MULTIS[step.values["multi"]])
            case "lose replies":
                network.lose_multi_replies(who)
            case "lose requests":
                network.lose_multi_requests(who)
            case "deliver":
                network.deliver_multis(who)
            case "expire":
                for session_id in world.service.sessions_of(who):
                    world.service.expire(session_id)

    async def _request(self, step: Step) -> str:
        link = self._link(step.values["who"], step.values["replica"])
        try:
            if "sql" in step.values:
                result = await link.run(
                    step.values["sql"], self._sessions.setdefault(step.values["who"], Session(CLI))
                )
            else:
                result = await link.send(self._table, _options(step), block_of(int(step.values["block"])))
        except NetworkError:
            return "unknown"
        except ClickHouseError as problem:
            return f"refused ({problem.name})"
        if isinstance(result, BlockOutcome):
            parts = ", ".join(part.part_name for part in result.parts if part.part_name)
            return result.status + (f" ({parts})" if parts else "")
        return "done" if result is None else f"rows {result}" if result else "no rows"

    def _pending(self, step: Step) -> asyncio.Task[str]:
        try:
            return self._begun.pop(step.values["who"])
        except KeyError:
            raise ScenarioError(f"line {step.line}: {step.values['who']} has no pending request") from None

    async def _wait_for_pause(self, step: Step) -> None:
        for _ in range(round(_LONGEST_APPROACH_SECONDS / _POLL_SECONDS)):
            if any(point == step.values["point"] for point, _ in self._injector(step.values["who"]).held):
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
