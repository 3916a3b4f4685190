"""Records a run's events, messages, client operations and frames.

Recording is passive: it does not change any random choice.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextvars import Context
from typing import Any

from clickhouse_sim.simulation.frames.camera import Camera, Cluster
from clickhouse_sim.simulation.frames.frame import Request
from clickhouse_sim.simulation.frames.recorder import FrameRecorder
from clickhouse_sim.simulation.harness.operations import Operation, request_sentence, response_sentence
from clickhouse_sim.simulation.harness.report import Course
from clickhouse_sim.simulation.world.events import Event, Kind
from clickhouse_sim.simulation.world.loop import SimulatedLoop
from clickhouse_sim.simulation.world.trace import Trace
from coordinator.clients.local_service import Exchange
from replica.api.commands import InsertStatus

_OUTCOMES = {"ok": Kind.IS_ANSWERED, "fail": Kind.IS_REJECTED, "unknown": Kind.GETS_NO_OUTCOME}


class Recording:
    """Records one run. `now` returns virtual seconds, `trace_hash` the hash of the whole trace so far."""

    def __init__(self) -> None:
        self.now: Callable[[], float] = float
        self.trace_hash: Callable[[], str] = str
        self.course: Callable[[], Course | None] = lambda: None
        self.recorder = FrameRecorder(lambda: self.now())
        self.events = self.recorder.events
        self.exchanges: list[tuple[float, Exchange]] = []
        self.operations: list[Operation] = []
        self._owner_of: Callable[[Context], str | None] = lambda context: None

    def attach(self, now: Callable[[], float], trace: Trace, cluster: Cluster | None = None) -> None:
        """Begin to listen to a world that has just begun. Without a `cluster`, the frames have no pictures."""
        self.now = now
        self.trace_hash = trace.digest
        trace.listeners.append(self._note)
        if cluster is not None:
            self._owner_of = cluster.world.owner_of
            self.recorder.camera = Camera(cluster, self.recorder.add)
        loop = asyncio.get_running_loop()
        assert isinstance(loop, SimulatedLoop)
        loop.after_callback = self._after_callback

    def _after_callback(self, context: Context) -> None:
        camera, server = self.recorder.camera, self._owner_of(context)
        if camera is not None and server is not None:
            camera.watch(server)
        self.recorder.end_step()

    def hear(self, exchange: Exchange) -> None:
        """Fits `World.listen`."""
        self.exchanges.append((self.now(), exchange))
        if self.recorder.camera is not None:
            self.recorder.camera.hear(exchange)

    def _note(self, who: str, what: str, kind: Kind) -> None:
        if kind is Kind.LOST_MESSAGE:  # most are heartbeats
            self.recorder.add(Event(kind, who, f"Lost message: {what}", is_step=False))
            return
        label = f"{kind.label.capitalize()}: " if kind.label else ""
        self.recorder.add(Event(kind, who, f"{label}{who} {what}"))
        if self.recorder.camera is not None:
            self.recorder.camera.notice_fault(who)

    def begin(self, client: str, replica: str, asked: dict[str, Any]) -> Operation:
        """A client asks; the caller says later how that `end`ed."""
        operation = Operation(len(self.operations), client, replica, asked, self.now())
        self.operations.append(operation)
        self._add_request(Kind.SENDS, operation, request_sentence(operation))
        self.recorder.waiting[operation.number] = Request(client, replica)
        return operation

    def end(self, operation: Operation, outcome: str, answer: str, status: InsertStatus | None = None) -> None:
        """`outcome` is ok, fail or unknown."""
        operation.ended, operation.outcome, operation.answer = self.now(), outcome, answer
        operation.status = status
        self._add_request(_OUTCOMES[outcome], operation, response_sentence(operation))
        self.recorder.waiting.pop(operation.number, None)

    def _add_request(self, kind: Kind, operation: Operation, text: str) -> None:
        is_step = not self.recorder.script.describes_requests
        self.recorder.add(Event(kind, operation.client, text, is_step, operation=operation.number))

    def break_property(self, name: str, message: str) -> None:
        """Record a violation, during the run or after it. Only the first one counts."""
        if self.recorder.has_violation:
            return
        violation = Event(Kind.VIOLATION, "checker", f"Violation: {name}: {message}")
        if asyncio._get_running_loop() is None:
            self.recorder.end_with(violation)
        else:
            self.recorder.add(violation)
