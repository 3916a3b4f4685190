"""Runs one simulation of any plan."""

from __future__ import annotations

import asyncio

from clickhouse_sim.simulation.harness.recording import Recording
from clickhouse_sim.simulation.harness.report import Report
from clickhouse_sim.simulation.harness.workload import WorkloadPlan
from clickhouse_sim.simulation.properties.no_unhandled_exception import run_checked
from clickhouse_sim.simulation.runners.registry import WORKLOADS, AnyPlan, OneOf
from clickhouse_sim.simulation.world.loop import SimulatedLoop
from clickhouse_sim.simulation.world.tape import Tape
from coordinator.core.tree import Flavor


def simulate(seed: int, plan: AnyPlan, *, tape: Tape | None = None, recording: Recording | None = None) -> Report:
    """Run a seed, or replay the tape. Raises PropertyBroken, DidNotConverge or SimulationError.

    The seed decides whether the coordinator behaves as Keeper or as ZooKeeper, also in a replay.
    """
    if tape is None:
        tape = Tape(seed)
    if isinstance(plan, OneOf):
        plan = tape.choose("plan", plan.plans)
    return run_checked(_run(seed, plan, tape, recording), tape, Flavor.of_seed(seed))


async def _run(seed: int, plan: WorkloadPlan, tape: Tape, recording: Recording | None) -> Report:
    loop = asyncio.get_running_loop()
    assert isinstance(loop, SimulatedLoop)
    workload = WORKLOADS[type(plan)](tape, plan, recording)
    await workload.setup()
    if recording is not None:
        recording.course = workload.course
    await workload.run_clients()
    result = await workload.check()

    course = workload.course()
    report = Report(
        simulated_seconds=course.simulated_seconds,
        configuration=course.configuration,
        faults=course.faults,
        rates=course.rates,
        sometimes=course.sometimes,
        seed=seed,
        trace_hash=workload.world.trace.digest(),
        callbacks=loop.callbacks,
        summary=result.summary,
        metrics=result.metrics,
    )
    await workload.teardown()
    return report
