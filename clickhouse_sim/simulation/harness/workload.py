"""The interface between a plan and the runner, modelled on FoundationDB's `TestWorkload`.

`runners/runner.py` calls `setup`, `run_clients`, `check` and `teardown`, in this order. The tape decides which ready
callback runs next, so a new task, timer, request or draw in any of them changes the run of every seed.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Coroutine
from typing import Any, Generic, NamedTuple, Protocol, TypeVar

from clickhouse_sim.simulation.harness.recording import Recording
from clickhouse_sim.simulation.harness.report import Course
from clickhouse_sim.simulation.world.tape import Tape
from clickhouse_sim.simulation.world.world import World

Client = Coroutine[Any, Any, None]


class WorkloadPlan(Protocol):
    """The fields that every plan has: the number of faults, and the longest pause before each."""

    @property
    def faults(self) -> int: ...

    @property
    def pause_seconds(self) -> int: ...


P = TypeVar("P", bound=WorkloadPlan)


class Result(NamedTuple):
    """What the clients achieved. `summary` is a line of output, and `metrics` are for tests and `verdict.json`."""

    summary: str
    metrics: dict[str, Any]


class Workload(ABC, Generic[P]):
    """One run of a plan. It is built inside the simulated loop."""

    def __init__(self, tape: Tape, plan: P, recording: Recording | None) -> None:
        self.tape = tape
        self.plan = plan
        self.recording = recording

    @property
    @abstractmethod
    def world(self) -> World[Any]:
        """The simulated machines. They exist once `setup` has returned."""

    @abstractmethod
    async def setup(self) -> None:
        """Start the servers and create what the clients need. No fault is injected yet."""

    @abstractmethod
    def clients(self) -> list[Client]:
        """Return the clients. They run concurrently, and each must finish once the faults have healed."""

    @abstractmethod
    async def run_clients(self) -> None:
        """Run `clients` to their end while injecting faults. Raises DidNotConverge if one never finishes."""

    @abstractmethod
    async def check(self) -> Result:
        """Wait for quiescence and check the final state. Raises PropertyBroken or DidNotConverge."""

    @abstractmethod
    def course(self) -> Course:
        """Describe the run so far. Its counts are plain dicts, because `asdict` garbles a Counter."""

    async def teardown(self) -> None:
        """Stop the servers, if their shutdown has an invariant. Otherwise they end with the loop."""
