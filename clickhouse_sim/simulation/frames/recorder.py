"""Collects the changes of each callback, and makes a frame of them.

A frame is made between callbacks, where the state of every server is consistent.
"""

from __future__ import annotations

from collections.abc import Iterable

from clickhouse_sim.simulation.frames.camera import Camera
from clickhouse_sim.simulation.frames.frame import Change, Fault, Frame, Kind, Picture, Place, Request, RowCheck

MOST_FRAMES = 20_000


class Script:
    """What a scenario adds to its frames. This one is for a run without a script."""

    place = Place()
    describes_requests = False

    def faults(self, name: str) -> Iterable[Fault]:
        return ()

    def check_rows(self) -> tuple[RowCheck, list[Change]]:
        """Return whether rows are lost or duplicated now, and an alarm for those that were not before."""
        return RowCheck(), []

    def after_step(self) -> None:
        pass


class FrameRecorder:
    """`steps` counts all steps, and `frames` has the first `MOST_FRAMES` of them and a final violation.

    `waiting` has the clients' open requests by number. Without a `camera`, the pictures are empty.
    """

    def __init__(self) -> None:
        self.frames: list[Frame] = []
        self.steps = 0
        self.script = Script()
        self.camera: Camera | None = None
        self.waiting: dict[int, Request] = {}
        self.changes: list[Change] = []
        self.is_stopped = False
        self.has_violation = False

    def begin(self, script: Script) -> None:
        """Start a recorder that was stopped while a scenario prepared its cluster."""
        self.changes.clear()
        self.script, self.is_stopped = script, False

    def end_step(self, seconds: float, events: range) -> None:
        """Make a frame of the collected changes, if there are any."""
        changes, self.changes = self.changes, []
        if not changes or self.is_stopped:
            return
        self.steps += 1
        self.has_violation = self.is_stopped = any(change.kind is Kind.VIOLATION for change in changes)
        if len(self.frames) < MOST_FRAMES or self.has_violation:
            picture = Picture()
            if self.camera is not None:
                picture = self.camera.picture(self.script.faults, list(self.waiting.values()))
            row_check, alarms = self.script.check_rows()
            picture = picture._replace(row_check=row_check)
            self.frames.append(Frame(seconds, (*changes, *alarms), picture, events, self.script.place))
        self.script.after_step()

    def end_with_violation(self, seconds: float, violation: Change, events: range) -> None:
        """Add a frame after the run. The servers are gone by then, so it repeats the last picture."""
        picture = self.frames[-1].picture if self.frames else Picture()
        self.frames.append(Frame(seconds, (violation,), picture, events, self.script.place))
        self.steps += 1
        self.has_violation = True
