"""Keeps a run's events, and makes a frame of each callback that has a step.

A frame is made between callbacks, where the state of every server is consistent.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from clickhouse_sim.simulation.frames.camera import Camera
from clickhouse_sim.simulation.frames.frame import Fault, Frame, Picture, Place, Request
from clickhouse_sim.simulation.world.events import Event, Kind

MOST_FRAMES = 20_000


class Script:
    """What a scenario adds to its frames. This one is for a run without a script."""

    place = Place()
    describes_requests = False

    def faults(self, name: str) -> Iterable[Fault]:
        return ()

    def complete(self, picture: Picture) -> tuple[Picture, list[Event]]:
        """Return the picture with the script's fields, and an alarm for rows that are newly lost or duplicated."""
        return picture, []

    def after_step(self) -> None:
        pass


class FrameRecorder:
    """`steps` counts all steps, and `frames` has the first `MOST_FRAMES` of them and a final violation.

    `now` returns virtual seconds. `waiting` has the clients' open requests by number. Without a `camera`, the
    pictures are empty.
    """

    def __init__(self, now: Callable[[], float]) -> None:
        self.events: list[Event] = []
        self.frames: list[Frame] = []
        self.steps = 0
        self.script = Script()
        self.camera: Camera | None = None
        self.waiting: dict[int, Request] = {}
        self.is_stopped = False
        self.has_violation = False
        self._now = now
        self._pending: list[Event] = []  # those of the current callback

    def begin(self, script: Script) -> None:
        """Start a recorder that was stopped while a scenario prepared its cluster."""
        self.end_step()
        self.script, self.is_stopped = script, False

    def add(self, event: Event) -> None:
        event.seconds = self._now()
        self.events.append(event)
        self._pending.append(event)

    @property
    def has_step(self) -> bool:
        """Whether `end_step` has anything to show."""
        return any(event.is_step for event in self._pending)

    def end_step(self) -> None:
        """Make a frame of the events since the last call, if one of them is a step."""
        if not self._pending:
            return
        if self.is_stopped or not self.has_step:
            self._take_pending(None)
            return
        self.steps += 1
        self.has_violation = self.is_stopped = any(event.kind is Kind.VIOLATION for event in self._pending)
        picture = None
        if len(self.frames) < MOST_FRAMES or self.has_violation:
            picture = Picture()
            if self.camera is not None:
                picture = self.camera.picture(self.script.faults, list(self.waiting.values()))
            picture, alarms = self.script.complete(picture)
            for alarm in alarms:
                self.add(alarm)
        self._take_pending(picture)
        self.script.after_step()

    def end_with(self, violation: Event) -> None:
        """Add a frame after the run. The servers are gone by then, so it repeats the last picture."""
        self._take_pending(None)
        self.add(violation)
        self._take_pending(self.frames[-1].picture if self.frames else Picture())
        self.steps += 1
        self.has_violation = True

    def _take_pending(self, picture: Picture | None) -> None:
        """Put the pending steps into a frame with this picture. Without one, they are left out of the story."""
        events, self._pending = self._pending, []
        if picture is not None:
            steps = tuple(event for event in events if event.is_step)
            self.frames.append(Frame(self._now(), steps, picture, self.script.place))
        for event in events:
            event.is_step = event.is_step and picture is not None
            event.step = len(self.frames) - 1
