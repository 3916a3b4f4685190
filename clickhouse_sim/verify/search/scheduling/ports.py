"""All that the scheduler needs from the outside. Tests supply these on virtual time."""

from __future__ import annotations

from collections.abc import Callable
from enum import Enum, auto
from typing import NamedTuple, Protocol

from clickhouse_sim.verify.search.plan.sweeps import Decision
from clickhouse_sim.verify.search.tasks import Result, Task
from clickhouse_sim.verify.search.variants.knowledge import Patience

Clock = Callable[[], float]
"""Returns seconds, as time.monotonic does."""


class Disturbed(Exception):
    """Concurrent or warm runs cannot be relied on. The message says how that showed."""


class Pulse(Enum):
    """A sign of life from a task."""

    RUNNING = auto()
    RUN_ENDED = auto()


Notice = Pulse | Decision | Result
"""What a task reports before it ends. A `Decision` needs no confirmation, and a `Result` is an interim one."""

Notify = Callable[[Task, Notice], None]


class Jobs(Protocol):
    """Executes tasks. `finished` returns each submitted task once."""

    def submit(self, task: Task) -> None: ...

    def cancel(self, task: Task) -> None:
        """Ask a submitted task to end soon."""

    def inform(self, patience: Patience) -> None:
        """Pass it on to the running tasks."""

    def finished(self, notify: Notify) -> list[tuple[Task, Result | None]]:
        """Wait briefly for tasks to end. A cancelled one may have no result. Raises Disturbed."""

    def run_alone(self, task: Task, notify: Notify) -> Result:
        """Call only while no task is submitted."""

    def close(self) -> None:
        """End all tasks, within a few seconds."""


class Load(Protocol):
    def idle_cores(self) -> float:
        """Return how many cores were idle, on average, since the last call."""


class Sharing(Protocol):
    def is_possible(self) -> bool:
        """Return True if concurrent copies of the program may have something in common."""

    def check(self, *, is_thorough: bool) -> None:
        """Raise Disturbed if they have something in common that the user has not vouched for."""


class Ports(NamedTuple):
    clock: Clock
    load: Load
    jobs: Jobs
    sharing: Sharing
