"""Run the program once on empty tables, and start it again until it finishes or cannot."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable, Mapping
from contextlib import closing
from dataclasses import dataclass, field, replace

from clickhouse_sim.faults.catalog import Effect
from clickhouse_sim.verify.backends import Backend
from clickhouse_sim.verify.history.conditions import Conditions
from clickhouse_sim.verify.history.live_rows import LiveRows
from clickhouse_sim.verify.history.observation import Exit, Observation
from clickhouse_sim.verify.history.places import Places
from clickhouse_sim.verify.history.schedule import Injection, long_delay, long_outage_seconds
from clickhouse_sim.verify.history.statements import Statement
from clickhouse_sim.verify.history.tables import Stated
from clickhouse_sim.verify.injection.live_writer import LiveWriter
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.program.daemon import stop_condition
from clickhouse_sim.verify.program.feed import Feed
from clickhouse_sim.verify.program.launch.launcher import PLAIN, Launcher
from clickhouse_sim.verify.program.launch.program import Program
from clickhouse_sim.verify.program.launch.second_copy import SecondCopy
from clickhouse_sim.verify.program.recovery import Recovery
from clickhouse_sim.verify.program.sources.direct import NamedServices
from clickhouse_sim.verify.program.sources.faults import SourceFaults
from clickhouse_sim.verify.program.sources.relay import Relay

_FUTILE_STARTS = 3
_REACTION_SECONDS = 1.0  # from the end of a hang to the kill


@dataclass(slots=True)
class Work:
    """Counts the executions of the program. An execution is one run, with all its starts."""

    executions: Counter[str] = field(default_factory=Counter)  # by variant, which is empty for a first run
    starts: int = 0
    statements: int = 0

    def counted(self, seen: Observation) -> Observation:
        self.add(Work(Counter([seen.conditions.variant]), 1 + seen.exit.restarts, len(seen.history.statements)))
        return seen

    def add(self, other: Work) -> None:
        self.executions += other.executions
        self.starts += other.starts
        self.statements += other.statements


def observe(
    backend: Backend,
    options: Options,
    conditions: Conditions,
    first: Stated | None = None,
    places: Places | None = None,
    check: Callable[[], None] = lambda: None,
    launcher: Launcher = PLAIN,
) -> Observation:
    """Raises BadOptions if the schema, the setup or the command cannot run. See `Backend` and `Program`."""
    if conditions.process.has_cold_restarts:
        launcher = replace(launcher, has_cold_restarts=True, saved_seconds=0.0)
    if (cell := conditions.other_client) and cell.fault.effect is Effect.SECOND_COPY:
        launcher = launcher.cold()  # a warm start does not show to which copy it belongs
    supervisor = _Supervisor(backend, options, conditions, places, check, launcher)
    seen = backend.finish(supervisor.run(), first)
    if supervisor.recovery:
        supervisor.recovery.name_places()
    return replace(seen, conditions=conditions, is_migration=bool(options.migration))


class _Supervisor:
    """Applies the faults that hit the program itself, and decides on its restarts. See `Listener`."""

    def __init__(
        self,
        backend: Backend,
        options: Options,
        conditions: Conditions,
        places: Places | None,
        check: Callable[[], None],
        launcher: Launcher,
    ) -> None:
        self._backend = backend
        self._schedule = conditions.schedule
        self._hang_seconds = options.hang_seconds
        self._long_seconds = max(long_delay(options), long_outage_seconds(options))
        self._restart = options.restart
        self._has_faults = bool(conditions.schedule)
        self._start_phase = conditions.clock.start_phase
        # Only a supervisor can start the program again within the same second.
        self._next_second = conditions.clock.next_second or not (self._start_phase is None or options.restart)
        # The runner of a migration keeps no state, so only the replicas can make its next start end otherwise.
        self._futile_starts = _FUTILE_STARTS - 1 if options.script else _FUTILE_STARTS
        self._faulted = self._futile = self._writes = 0
        self._last_write: Statement | None = None
        self._history = history = backend.reset(conditions, places, self)
        environment = backend.environment()
        self._writer = LiveWriter(environment)
        self._sampled, self._copies = conditions.others.sampled, conditions.others.copies
        commands = [
            options.command,
            ("/bin/sh", "-c", options.second_copy) if options.second_copy else options.command,
        ]
        if conditions.others.copies[:1] == (2,):
            commands.reverse()
        self._program = program = Program(
            commands[0],
            environment,
            options.timeout + (self._long_seconds if _begins_with_long_fault(conditions) else 0.0),
            should_restart=self._should_restart,
            is_complete=lambda: places is not None and places.is_complete(history),
            watches_files=not self._has_faults or any(injection.change for injection in conditions.schedule),
            setup=options.setup,
            teardown=options.teardown,
            driver_command=options.driver,
            second_command=commands[1],
            after_both=self._follow_with_second_copy,
            folder=options.workdir,
            check=check,
            launcher=launcher,
        )
        self.recovery = None
        if options.script:
            self.recovery = Recovery(options.script, history, resumes=conditions.process.resumes)
            program.start_variables = self.recovery.variables
        self._feed = feed = Feed(options, conditions, history, program)
        self._source_faults = SourceFaults(options, history, program.kill_and_restart)
        fixed_ports, named = _moved_ports(options, environment), NamedServices(options.sources)
        self._relay = Relay(options.sources, fixed_ports, history.traffic, self._source_faults, program.all_processes)
        program.command_route = lambda option, own: named.route(
            option, lambda: [*own(), *program.all_processes()], fixed_ports
        )
        program.route, program.should_continue = self._relay.route, feed.needs_start
        program.should_stop = stop_condition(
            options, backend, history.statements, feed, conditions.process.backoff, conditions.process.lingers
        )

    def run(self) -> Exit:
        with closing(self._relay):
            exit = self._program.run(self._start, self._count_restart)
        self._history.missing_rows = self._feed.missing_rows()
        if self._last_write:
            self._last_write.file_changes = self._program.last_changes
        return replace(exit, restarts=self._history.restarts)

    @property
    def second_copy(self) -> SecondCopy:
        return self._program.second_copy

    def insert(self, live: LiveRows, server: int) -> str:
        return self._writer.insert(live, server)

    def _follow_with_second_copy(self) -> None:
        """Start it in a serial run, or restart it if it has failed beside the first copy."""
        if len(self._copies) > 1 or (self.second_copy.status and self._restart is not False):
            self.second_copy.begin()

    def _start(self) -> None:
        self._history.samples = {table: self._writer.sample(table) for table in self._sampled}
        self._backend.start()
        if self._start_phase is not None:
            time.sleep((self._start_phase - time.time()) % 1)
        self._history.started = time.monotonic()
        for injection in self._schedule:
            if injection.turn and not injection.turn.after:
                self._source_faults.arm(injection)

    def _count_restart(self) -> None:
        self._history.restarts += 1
        self._relay.await_closed_connections()
        self._feed.on_restart()
        if self._start_phase is not None:  # a warm restart could reach a second that a real one cannot
            time.sleep(self._program.launcher.saved_seconds)

    def on_write(self, statement: Statement) -> None:
        if self._has_faults:
            return
        self._writes += 1
        if self._writes.bit_count() == 1:  # a power of two, since this searches all processes
            self._program.measure_memory()
        changes = self._program.file_changes()
        if self._last_write:
            self._last_write.file_changes = changes
        self._last_write = statement

    def on_fault(self, injection: Injection) -> None:
        self._program.extend(self._long_seconds if injection.fault.is_long else 0.0)
        self._feed.on_fault()
        missed = self._history.missed
        if injection.turn:
            if injection.turn.after:  # otherwise it was armed at the start
                self._source_faults.arm(injection)
        elif injection.fault.effect is Effect.KILL_AFTER_WAIT:
            self._program.call_later(self._hang_seconds + _REACTION_SECONDS, self._program.kill_and_restart)
        elif injection.change:
            missed.append(injection)
            self._program.kill_after(injection.change, lambda: missed.remove(injection))
        elif injection.seconds:
            missed.append(injection)
            self._program.stop_after(injection.seconds, lambda: missed.remove(injection))
        elif injection.fault.effect is Effect.KILL_PROGRAM:
            self._program.kill_and_restart()
        elif injection.fault.effect is Effect.STOP_PROGRAM:
            self._program.stop_and_restart()
        elif injection.fault.effect is Effect.SECOND_COPY:
            self.second_copy.begin()

    def _should_restart(self) -> bool:
        """A start is futile if it fails without meeting a fault. Before the last one, replicas catch up."""
        history = self._history
        history.add_exit()
        self.second_copy.wait(self._program.check)  # it may hold a lock
        faulted = sum(bool(statement.fault) for statement in history.statements) + history.traffic.failures
        before, self._faulted = self._faulted, faulted
        self._futile = (
            0 if self._faulted > before or (self.recovery and self.recovery.makes_progress()) else self._futile + 1
        )
        if not self._restart:  # a person starts the program later than a supervisor would
            self._backend.release_requests()
        if self._futile == self._futile_starts - 1:
            self._backend.catch_up()
            if self._start_phase is not None:
                time.sleep(1 - time.time() % 1)  # a supervisor does not give up within one second
        if self._next_second:
            time.sleep(history.rest_of_second())
        return self._has_faults and self._restart is not False and self._futile < self._futile_starts


def _begins_with_long_fault(conditions: Conditions) -> bool:
    """Return True if one fires before the first statement, where `on_fault` cannot extend the timeout."""
    return any(cell.fault.is_long and cell.turn and not cell.turn.after for cell in conditions.schedule)


def _moved_ports(options: Options, environment: Mapping[str, str]) -> dict[int, int]:
    """Map each fixed port to the one that this run's cluster has instead, as it does among concurrent runs."""
    fixed = {"CLICKHOUSE_PORT": options.port, "CLICKHOUSE_NATIVE_PORT": options.native_port}
    return {port: int(environment[name]) for name, port in fixed.items() if port and str(port) != environment[name]}
