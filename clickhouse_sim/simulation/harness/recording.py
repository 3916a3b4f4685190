"""Records a run's events, messages, client operations, queue entry lifetimes and frames.

Recording is passive: it does not change any random choice.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Mapping
from contextvars import Context
from dataclasses import dataclass, field
from itertools import islice
from typing import Any, NamedTuple

from clickhouse_sim.simulation.frames.camera import Camera, Cluster
from clickhouse_sim.simulation.frames.frame import Change, Kind, Request
from clickhouse_sim.simulation.frames.recorder import FrameRecorder
from clickhouse_sim.simulation.harness.protocol_events import ProtocolEvent, ProtocolReader
from clickhouse_sim.simulation.harness.report import Course
from clickhouse_sim.simulation.world.loop import SimulatedLoop
from clickhouse_sim.simulation.world.marks import NO_DETAIL, Detail, Label, Mark
from clickhouse_sim.simulation.world.trace import Trace
from coordinator.clients.local_service import Exchange
from replica.api.commands import InsertStatus
from replica.protocol.log_entry import EntryType
from replica.protocol.znodes import TableZnodes
from replica.replication.scheduling.queue import QueuedEntry
from replica.replication.state.replicated import TableState

FOLLOWED_ENTRIES = 100
"""Queues are scanned at every event, so only the head of a long one is followed."""

_SESSION_STEPS = (Mark.SESSION_OPENED, Mark.LOST, Mark.CLONED)  # the camera describes the other protocol events

States = Callable[[], Mapping[str, TableState]]
"""Returns the table of each running replica."""


class Event(NamedTuple):
    """At virtual `seconds`, at `who`; `entry` is the queue or log znode that it is about, if it is about one.

    `operation` is the number of the client's request that it begins or ends.
    """

    seconds: float
    mark: Mark
    who: str
    what: str
    entry: str = ""
    detail: Detail = NO_DETAIL
    operation: int | None = None

    def __str__(self) -> str:
        what = self.what.replace("\n", "\\n")  # an error may quote a znode
        return f"{self.seconds:12.6f}  {self.mark.value}  {self.who:<12}  {what}"


@dataclass(slots=True)
class Operation:
    """A client's request to a replica. Until the response arrives, `ended` is None and `outcome` is empty.

    `outcome` is `ok`, `fail` (it is known that nothing was done) or `unknown`. `status` is that of an insert that got
    a response.
    """

    number: int
    client: str
    replica: str
    asked: dict[str, Any]
    began: float
    ended: float | None = None
    outcome: str = ""
    answer: str = ""
    status: InsertStatus | None = None


@dataclass(slots=True)
class EntryLife:
    """An entry in one replica's queue: seconds of its pull, its attempts (begin, end), its reasons, its removal."""

    replica: str
    znode: str
    text: str
    pulled: float
    type: EntryType | None = None
    attempts: list[tuple[float, float | None]] = field(default_factory=list)
    reasons: list[tuple[float, str]] = field(default_factory=list)
    removed: float | None = None


class Recording:
    """Records one run. `now` returns virtual seconds, `trace_hash` the hash of the whole trace so far."""

    def __init__(self, table: TableZnodes) -> None:
        self.now: Callable[[], float] = float
        self.trace_hash: Callable[[], str] = str
        self.course: Callable[[], Course | None] = lambda: None
        self.events: list[Event] = []
        self.exchanges: list[tuple[float, Exchange]] = []
        self.operations: list[Operation] = []
        self.entries: list[EntryLife] = []
        self.recorder = FrameRecorder()
        self._owner_of: Callable[[Context], str | None] = lambda context: None
        self._earlier_events = 0  # those before the current step
        self._reader = ProtocolReader(table)
        self._paths = {"": table.root}  # of the followed table, and then by server: shards differ
        self._states: States = dict
        self._living: dict[tuple[str, str], EntryLife] = {}
        self._seen: dict[tuple[str, str], tuple[bool, int, str]] = {}

    def attach(self, now: Callable[[], float], trace: Trace, states: States, cluster: Cluster | None = None) -> None:
        """Begin to listen to a world that has just begun. Without a `cluster`, the frames have no pictures."""
        self.now = now
        self.trace_hash = trace.digest
        self._states = states
        trace.listener = self._note
        if cluster is not None:
            self._owner_of = cluster.world.owner_of
            self.recorder.camera = Camera(cluster, self.add_change)
        loop = asyncio.get_running_loop()
        assert isinstance(loop, SimulatedLoop)
        loop.after_callback = self._after_callback

    # --- steps -----------------------------------------------------------------------------------------------

    def add_change(self, change: Change) -> None:
        self.recorder.changes.append(change)

    def end_step(self) -> None:
        """Make one frame of the changes since the last one."""
        events = range(self._earlier_events, len(self.events))
        self._earlier_events = events.stop
        self.recorder.end_step(self.now(), events)

    def _after_callback(self, context: Context) -> None:
        camera, server = self.recorder.camera, self._owner_of(context)
        if camera is not None and server is not None and camera.watch(server):
            self._look_at_queues()
        if self.recorder.changes:
            self.end_step()
        self._earlier_events = len(self.events)

    def _add_step(self, kind: Kind, event: Event) -> None:
        self.events.append(event)
        is_request = event.operation is not None
        if not (is_request and self.recorder.script.describes_requests):
            self.add_change(Change(kind, event.who, event=len(self.events) - 1))

    # --- events of the world ---------------------------------------------------------------------------------

    def hear(self, exchange: Exchange) -> None:
        """Fits `World.listen`."""
        self.exchanges.append((self.now(), exchange))
        for event in self._reader.read(exchange):
            self._add(event)
        if self.recorder.camera is not None:
            self.recorder.camera.hear(exchange)

    def _note(self, who: str, what: str, mark: Mark | None, detail: Detail) -> None:
        if mark is Mark.MESSAGE_LOST:  # most are heartbeats
            self.events.append(Event(self.now(), mark, who, what, detail=detail))
        elif mark is not None:
            self._add_step(Kind.OTHER, Event(self.now(), mark, who, what, detail=detail))
            if self.recorder.camera is not None:
                self.recorder.camera.notice_fault(who)
            if mark is Mark.CRASH:
                self._end_attempts(who)
        self._look_at_queues()

    def _look_at_queues(self) -> None:
        for replica, state in self._states().items():
            self._paths[replica] = state.znodes.table.root
            self._look_at(replica, islice(state.queue, FOLLOWED_ENTRIES))

    def begin(self, client: str, replica: str, asked: dict[str, Any]) -> Operation:
        """A client asks; the caller says later how that `end`ed."""
        operation = Operation(len(self.operations), client, replica, asked, self.now())
        self.operations.append(operation)
        what = f"#{operation.number} {replica}: {_short(asked)}"
        self._add_step(Kind.SENDS, Event(self.now(), Mark.ASKED, client, what, operation=operation.number))
        self.recorder.waiting[operation.number] = Request(client, replica)
        return operation

    def end(self, operation: Operation, outcome: str, answer: str, status: InsertStatus | None = None) -> None:
        """`outcome` is ok, fail or unknown."""
        operation.ended, operation.outcome, operation.answer = self.now(), outcome, answer
        operation.status = status
        mark = {"ok": Mark.ANSWERED, "fail": Mark.FAILED, "unknown": Mark.UNKNOWN}[outcome]
        what = f"#{operation.number} {outcome}: {answer}"
        self._add_step(Kind.IS_ANSWERED, Event(self.now(), mark, operation.client, what, operation=operation.number))
        self.recorder.waiting.pop(operation.number, None)

    def break_property(self, name: str, message: str) -> None:
        """Record a violation, during the run or after it. Only the first one counts."""
        if self.recorder.has_violation:
            return
        detail = Detail(Label.VIOLATION)
        self._add_step(Kind.VIOLATION, Event(self.now(), Mark.BROKEN, "checker", f"{name}: {message}", detail=detail))
        if asyncio._get_running_loop() is None:
            position = len(self.events) - 1
            self.recorder.end_with_violation(self.now(), self.recorder.changes.pop(), range(position, position + 1))

    # --- the life of entries ---------------------------------------------------------------------------------

    def add_queued(self, replica: str, znode: str, text: str) -> None:
        """Follow an entry that was in a queue before the run."""
        self._add(ProtocolEvent(Mark.PULLED, replica, f"{znode} = {text}", znode))

    def _add(self, event: ProtocolEvent) -> None:
        now, key = self.now(), (event.who, event.entry)
        if event.table and event.table not in self._paths.values():
            self.events.append(Event(now, event.mark, event.who, f"{event.what} (in {event.table})"))
            return
        self.events.append(Event(now, event.mark, event.who, event.what, event.entry))
        if event.mark in _SESSION_STEPS and event.who != "checker":
            self.add_change(Change(Kind.OTHER, event.who, event=len(self.events) - 1))
        if event.mark is Mark.PULLED:
            self._living[key] = life = EntryLife(event.who, event.entry, event.what.partition(" = ")[2], now)
            self.entries.append(life)
        elif event.mark is Mark.DONE and key in self._living:
            life = self._living.pop(key)
            self._close(life)
            life.removed = now

    def _look_at(self, replica: str, queue: Iterable[QueuedEntry]) -> None:
        for queued in queue:
            key = replica, queued.znode_name
            life = self._living.get(key)
            if life is None:
                continue
            life.type = queued.entry.type
            executing, postponed, reason = self._seen.get(key, (False, 0, ""))
            if queued.currently_executing != executing:
                self._switch(life, queued)
            if queued.num_postponed != postponed and queued.postpone_reason != reason:
                life.reasons.append((self.now(), queued.postpone_reason))
                self._note_entry(Mark.POSTPONED, life, queued.postpone_reason)
            self._seen[key] = queued.currently_executing, queued.num_postponed, queued.postpone_reason

    def _switch(self, life: EntryLife, queued: QueuedEntry) -> None:
        if queued.currently_executing:
            life.attempts.append((self.now(), None))
            self._note_entry(Mark.STARTED, life, f"attempt {queued.num_tries}")
        else:
            self._close(life)
            self._note_entry(Mark.ENDED, life, queued.last_exception)

    def _end_attempts(self, replica: str) -> None:
        for (of, _), life in self._living.items():
            if of == replica:
                self._close(life)
        self._seen = {key: seen for key, seen in self._seen.items() if key[0] != replica}

    def _close(self, life: EntryLife) -> None:
        if life.attempts and life.attempts[-1][1] is None:
            life.attempts[-1] = life.attempts[-1][0], self.now()

    def _note_entry(self, mark: Mark, life: EntryLife, what: str) -> None:
        self.events.append(Event(self.now(), mark, life.replica, f"{life.znode} {what}".rstrip(), life.znode))


def _short(asked: dict[str, Any]) -> str:
    return " ".join(str(value) for value in asked.values())
