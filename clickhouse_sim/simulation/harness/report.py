"""What a simulation run has done: its faults, the states that it reached, and the metrics of its workload."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any


@dataclass(frozen=True, slots=True)
class Course:
    """The part of a report that is known at any moment, and therefore also for a run that failed.

    `configuration` describes what the run drew at its start. `rates` are the weights of the enabled faults, and
    `faults` counts those injected. `sometimes` counts how often the run reached each state that some run must reach.
    """

    simulated_seconds: float
    configuration: str
    faults: dict[str, int]
    rates: dict[str, int]
    sometimes: dict[str, int]


@dataclass(frozen=True, slots=True)
class Report(Course):
    """A run in which all invariants held. Equal seeds give equal reports.

    `summary` and `metrics` are the workload's `Result`. `callbacks` counts those of the event loop.
    """

    seed: int
    trace_hash: str
    callbacks: int
    summary: str
    metrics: dict[str, Any]
