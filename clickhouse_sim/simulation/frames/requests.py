"""Decodes the writes to the coordinator into events, and follows those in flight.

Only requests, replies and znodes are read, so the events do not depend on a replica's internal state.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace

from clickhouse_sim.simulation.frames.frame import Multi, Operation, Rows
from clickhouse_sim.simulation.frames.sentences import QUEUE_ENTRY, applied, lost_or_cloned, sent
from clickhouse_sim.simulation.frames.znodes import SHOWN_ROWS, text_of
from clickhouse_sim.simulation.world.events import Event, Kind
from clickhouse_sim.timeline.requests import (
    BLOCK_ID,
    action_text,
    has_failed,
    request_title,
    result_text,
    table_path_of,
)
from coordinator.clients.delivery import Message
from coordinator.clients.local_service import Exchange, LocalService
from coordinator.core import requests as ask
from coordinator.core.codes import CreateFlag, ErrorCode
from coordinator.core.requests import Reply
from replica.api.commands.traces import TracedOperation, TracedRequest

_OP_NUMS = {ask.Delete: "Remove", ask.SetData: "Set"}


class RequestWatcher:
    """`is_shown` says whether the picture has the table with this path. Events of other tables name theirs."""

    def __init__(self, service: LocalService, is_shown: Callable[[str], bool]) -> None:
        self._service = service
        self._is_shown = is_shown
        self._in_flight: dict[tuple[int, int], Multi] = {}  # by session and xid
        self._latest: Multi | None = None
        self._answered: dict[tuple[int, int], Multi] = {}  # the latest answer that was a step
        self._arrived: tuple[TracedRequest, dict[str, str]] | None = None

    def multis(self) -> tuple[Multi, ...]:
        if self._latest is None:
            return ()
        return self._latest, *(multi for multi in self._in_flight.values() if multi is not self._latest)

    def end_session(self, session_id: int) -> None:
        """Forget what the session's broken connection has not delivered. No request has caused this step."""
        self._in_flight = {key: multi for key, multi in self._in_flight.items() if key[0] != session_id}
        self._latest = next(iter(self._in_flight.values()), None)

    def travels(self, message: Message, is_lost: bool) -> Iterator[Event]:
        """Fits `Network.on_multi`."""
        assert isinstance(message.about, ask.Multi)
        name = message.client
        if message.comes_back:
            if is_lost:
                if multi := self._answered.get((message.session_id, message.xid)):
                    self._latest = multi._replace(state="reply lost")
                text = f"The reply to a multi is lost: {name} does not learn the result."
                yield Event(Kind.LOSES_MESSAGE, name, text)
            return
        request = _traced(name, message.session_id, message.about)
        if is_lost:
            self._latest = _drawn(request, "lost")
            yield Event(Kind.LOSES_MESSAGE, name, f"A multi of {name} is lost on its way to the coordinator.")
        elif event := sent(request):
            self._latest = self._in_flight[message.session_id, message.xid] = _drawn(request, "in flight")
            yield self._naming_table(event, table_path_of(request))

    def hear(self, exchange: Exchange) -> Iterator[Event]:
        """The service reports a request, applies it, and reports its reply, with nothing in between."""
        match exchange.what, exchange.message:
            case "request", ask.Multi() | ask.Create() | ask.Delete() | ask.SetData() as write:
                self._in_flight.pop((exchange.session_id, exchange.xid), None)
                request, tree = _traced(exchange.client, exchange.session_id, write), self._service.processor.tree
                paths = (operation.path for operation in request.operations)
                read = (path for path in paths if BLOCK_ID.fullmatch(path) or QUEUE_ENTRY.fullmatch(path))
                self._arrived = request, {path: text_of(tree, path) for path in read}
            case "reply", Reply() as reply if self._arrived is not None:
                (request, before), self._arrived = self._arrived, None
                request = _answered(request, reply)
                for table, event in lost_or_cloned(request):
                    event.is_step = self._is_shown(table)
                    yield self._naming_table(event, table)
                for event in applied(request, before):
                    if event.is_step:
                        self._latest = _drawn(request, "applied" if request.is_ok else "refused")
                        self._answered = {(exchange.session_id, exchange.xid): self._latest}
                    yield self._naming_table(event, table_path_of(request))

    def _naming_table(self, event: Event, table: str) -> Event:
        if not table or self._is_shown(table):
            return event
        return replace(event, text=f"In {table}: {event.text}", entries=())  # the timeline follows only its queues


def _traced(server: str, session_id: int, write: ask.Multi | ask.MultiOperation) -> TracedRequest:
    operations = write.operations if isinstance(write, ask.Multi) else (write,)
    return TracedRequest(server, session_id, 0, isinstance(write, ask.Multi), tuple(map(_operation, operations)))


def _operation(operation: ask.MultiOperation) -> TracedOperation:
    flags = operation.flags if isinstance(operation, ask.Create) else 0
    data = operation.data if isinstance(operation, ask.Create | ask.SetData) else None
    return TracedOperation(
        _OP_NUMS.get(type(operation), type(operation).__name__),
        operation.path,
        (data or b"").decode("utf-8", "replace"),
        bool(flags & CreateFlag.EPHEMERAL),
        bool(flags & CreateFlag.SEQUENTIAL),
    )


def _answered(request: TracedRequest, reply: Reply) -> TracedRequest:
    """Fill in the results, as ZooKeeper reports them: the operations after a failed one are not executed."""
    body, count = reply.body, len(request.operations)
    errors = [reply.error] * count
    if isinstance(body, ask.MultiRefused):
        errors = [*[ErrorCode.OK] * body.index, body.code]
        errors += [ErrorCode.RUNTIME_INCONSISTENCY] * (count - len(errors))
    results = body.results if isinstance(body, ask.MultiResults) else [body] * count
    operations = (
        replace(
            operation,
            error=f"Z{error.name.replace('_', '')}",
            path_created=result.path if isinstance(result, ask.Created | ask.Path) else "",
        )
        for operation, error, result in zip(request.operations, errors, results, strict=True)
    )
    return replace(request, operations=tuple(operations))


def _drawn(request: TracedRequest, state: str) -> Multi:
    table = table_path_of(request)
    shown = [
        Operation(action_text(operation, table), result_text(operation, request))
        for index, operation in enumerate(request.operations)
        if index < SHOWN_ROWS or has_failed(operation)
    ]
    return Multi(request.server, request_title(request), state, Rows(len(request.operations), tuple(shown)))
