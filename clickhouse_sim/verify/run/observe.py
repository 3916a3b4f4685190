"""Run the program once on empty tables, and start it again until it finishes or cannot."""

from __future__ import annotations

import threading

from clickhouse_sim.faults.catalog import Effect, Fault
from clickhouse_sim.verify.backends import Backend
from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.history.schedule import Conditions
from clickhouse_sim.verify.history.tables import Stated
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.plan.places import Places
from clickhouse_sim.verify.run.daemon import stop_condition
from clickhouse_sim.verify.run.program import Program

_FUTILE_STARTS = 3


def observe(
    backend: Backend,
    options: Options,
    conditions: Conditions,
    first: Stated | None = None,
    places: Places | None = None,
    cancelled: threading.Event | None = None,
) -> Observation:
    """Raises BadOptions if the schema, the setup or the command cannot run. See `Backend` and `Program`."""
    faulted = futile = 0

    def on_fault(fault: Fault) -> None:
        program.extend()
        if fault.effect is Effect.KILL_PROGRAM:
            program.kill_and_restart()

    def should_restart() -> bool:
        """A start is futile if it fails without meeting a fault. Before the last one, replicas catch up."""
        nonlocal faulted, futile
        history.exits.append(len(history.hits))
        before, faulted = faulted, sum(bool(statement.fault) for statement in history.statements)
        futile = 0 if faulted > before else futile + 1
        if not options.restart:  # a person starts the program later than a supervisor would
            backend.release_requests()
        if futile == _FUTILE_STARTS - 1:
            backend.catch_up()
        return bool(conditions.schedule) and options.restart is not False and futile < _FUTILE_STARTS

    history = backend.reset(conditions, places, on_fault)
    program: Program = Program(
        options.command,
        backend.environment(),
        options.timeout,
        should_restart=should_restart,
        setup=options.setup,
        should_stop=stop_condition(options, backend, history.statements, conditions.backoff),
        folder=options.workdir,
        cancelled=cancelled,
    )
    return backend.finish(program.run(backend.start), first)
