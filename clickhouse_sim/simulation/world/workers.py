"""Simulated workers: a job runs atomically on the event loop after a random delay."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TypeVar

from clickhouse_sim.simulation.world.fault_state import MachineFaults
from clickhouse_sim.simulation.world.gate import Gate
from clickhouse_sim.simulation.world.trace import Trace
from replica.storage.runtime.environment import Chance

T = TypeVar("T")

_DURATIONS = tuple(step / 1000 for step in range(1, 101))
# Scenarios take the first duration, and their recorded transcripts assume that compiling a table takes no time.
_DURATIONS_BY_JOB = {"compile table": (0.0, *_DURATIONS[1:])}
_MERGE_JOBS = ("merge into ", "mutate ")


class SimulatedWorkers:
    """Any number of jobs at a time, each done within 100 ms if the machine is sound. A cancelled job is not run."""

    def __init__(
        self, owner: str, gate: Gate, chance: Chance, trace: Trace, machine_faults: MachineFaults | None = None
    ) -> None:
        self._owner = owner
        self._gate = gate
        self._chance = chance
        self._trace = trace
        self._machine_faults = machine_faults or MachineFaults()

    async def run(self, label: str, job: Callable[[], T]) -> T:
        self._gate.check()
        durations = _DURATIONS_BY_JOB.get(label, _DURATIONS)
        await asyncio.sleep(self._chance.choose("job duration", durations) * self._machine_faults.slowdown)
        waited = 0
        while label.startswith(_MERGE_JOBS) and (left := self._machine_faults.merge_seconds - waited) > 0:
            await asyncio.sleep(min(left, 1))
            waited += 1
        self._gate.check()
        self._trace.note(self._owner, f"job {label}")
        return job()
