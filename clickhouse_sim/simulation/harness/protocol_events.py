"""Decodes coordinator messages into events about log entries, queues and parts.

Only requests and replies are used, so the events do not depend on a replica's internal state.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import pairwise

from clickhouse_sim.simulation.world.marks import Mark
from coordinator.clients.local_service import Exchange
from coordinator.core import requests as ask
from coordinator.core.codes import ErrorCode
from coordinator.core.requests import Reply
from replica.api.errors import ClickHouseError
from replica.protocol.log_entry import LogEntry
from replica.protocol.znodes import TableZnodes

_TABLE_MARKER = "/block_numbers"  # only a replicated table has this child


@dataclass(frozen=True, slots=True)
class ProtocolEvent:
    """One event at `who` (a client of the coordinator); `entry` is its znode name where it is about one.

    `table` is the path of its table, or empty for the event of a session.
    """

    mark: Mark
    who: str
    what: str
    entry: str = ""
    table: str = ""


class ProtocolReader:
    """Translates coordinator exchanges, in order, into events.

    It knows `table` from the start, and learns of every other table when its znodes are created.
    """

    def __init__(self, table: TableZnodes) -> None:
        self._tables = {table.root}
        self._servers: dict[tuple[str, str], str] = {}  # by table and replica name
        self._asked: dict[tuple[int, int], ask.Request] = {}
        self._entries: dict[str, str] = {}  # by path

    def read(self, exchange: Exchange) -> Iterator[ProtocolEvent]:
        """The events that this exchange completes."""
        key = exchange.session_id, exchange.xid
        match exchange.what, exchange.message:
            case "opened", int() as timeout_ms:
                yield _of(exchange, Mark.SESSION_OPENED, f"session s{exchange.session_id}, timeout {timeout_ms} ms")
            case "expired", _:
                yield _of(exchange, Mark.SESSION_EXPIRED, f"session s{exchange.session_id} is over")
            case "request", (ask.Multi() | ask.Delete() | ask.SetData() | ask.Create()) as request:
                self._asked[key] = request
            case "reply", Reply() as reply if key in self._asked:
                yield from self._done(exchange.client, self._asked.pop(key), reply)

    def _done(self, client: str, request: ask.Request, reply: Reply) -> Iterator[ProtocolEvent]:
        if isinstance(request, ask.Multi):
            if isinstance(reply.body, ask.MultiRefused):
                yield from self._refused(client, request, reply.body)
            elif isinstance(reply.body, ask.MultiResults):
                yield from self._applied_all(client, request.operations, reply.body.results)
        elif reply.error == ErrorCode.OK:
            yield from self._applied(client, request, reply.body)

    def _applied_all(
        self, client: str, operations: Sequence[ask.MultiOperation], results: Sequence[object]
    ) -> Iterator[ProtocolEvent]:
        """A create that the next operation deletes only checks that the znode does not exist."""
        asks = [_is_question(*pair) for pair in pairwise(operations)]
        for operation, result, begins, ends in zip(operations, results, [*asks, False], [False, *asks], strict=True):
            if not (begins or ends):
                yield from self._applied(client, operation, result)

    def _refused(self, client: str, multi: ask.Multi, refused: ask.MultiRefused) -> Iterator[ProtocolEvent]:
        operation = multi.operations[refused.index]
        if table := self._table_of(operation.path):
            what = f"{type(operation).__name__} {operation.path.removeprefix(f'{table}/')}: {refused.code.name}"
            yield ProtocolEvent(Mark.CONFLICT, client, what, table=table)

    def _applied(self, client: str, operation: object, result: object) -> Iterator[ProtocolEvent]:
        if not isinstance(operation, ask.Create | ask.Delete | ask.SetData):
            return
        path = result.path if isinstance(result, ask.Created | ask.Path) else operation.path
        if isinstance(operation, ask.Create) and path.endswith(_TABLE_MARKER):
            self._tables.add(path.removesuffix(_TABLE_MARKER))
        if not (table := self._table_of(path)):
            return
        place = path.removeprefix(f"{table}/").split("/")
        match operation, place:
            case ask.Create(), ["replicas", replica]:
                self._servers[table, replica] = client
            case _, ["replicas", replica, *below]:
                server = self._servers.get((table, replica), replica)
                if event := self._at_replica(client, server, operation, path, below):
                    yield replace(event, table=table)
            case ask.Create(data=data), ["log", name]:
                yield ProtocolEvent(Mark.LOG_WRITTEN, client, f"{name} = {_entry(data or b'')}", name, table)
            case ask.Create(), ["block_numbers", partition, name]:
                yield ProtocolEvent(Mark.NUMBER_ALLOCATED, client, f"partition {partition}, {name}", table=table)

    def _at_replica(
        self, client: str, server: str, operation: object, path: str, place: list[str]
    ) -> ProtocolEvent | None:
        """Return the event of a change below the znode of `server`'s replica."""
        match operation, place:
            case ask.Create(data=data), ["queue", name]:
                self._entries[path] = text = _entry(data or b"")
                return ProtocolEvent(Mark.PULLED, server, f"{name} = {text}", name)
            case ask.Delete(), ["queue", name]:
                return ProtocolEvent(Mark.DONE, server, f"{name} = {self._entries.pop(path, '')}", name)
            case ask.Create(), ["parts", name]:
                return ProtocolEvent(Mark.PART_REGISTERED, server, name)
            case ask.Delete(), ["parts", name]:
                return ProtocolEvent(Mark.PART_UNREGISTERED, server, name)
            case ask.SetData(data=b"1"), ["is_lost"]:
                return ProtocolEvent(Mark.LOST, server, f"marked by {client}")
            case ask.SetData(data=b"0"), ["is_lost"]:
                return ProtocolEvent(Mark.CLONED, server, "is not lost any more")
        return None

    def _table_of(self, path: str) -> str:
        """Return the path of the table that contains this znode, or an empty string."""
        while path and path not in self._tables:
            path = path.rpartition("/")[0]
        return path


def _is_question(operation: ask.MultiOperation, after: ask.MultiOperation) -> bool:
    return isinstance(operation, ask.Create) and isinstance(after, ask.Delete) and operation.path == after.path


def _of(exchange: Exchange, mark: Mark, what: str) -> ProtocolEvent:
    return ProtocolEvent(mark, exchange.client or f"s{exchange.session_id}", what)


def _entry(data: bytes) -> str:
    """A log entry in a few words."""
    try:
        entry = LogEntry.parse(data.decode())
    except (ClickHouseError, UnicodeDecodeError):
        return "an entry that cannot be read"
    made = entry.new_part or entry.drop_range or ""
    sources = f" of {', '.join(map(str, entry.source_parts))}" if entry.source_parts else ""
    return f"{entry.type} {made}{sources}".rstrip()
