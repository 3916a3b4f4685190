"""A server's coordinator requests and their responses, for system.zookeeper_log and for traces.

ClickHouse: ZooKeeperLog.cpp. The last messages are kept in memory, and become rows only when they are read. A busy
server soon overwrites them, so a trace keeps its own list.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from enum import StrEnum
from types import TracebackType
from typing import NamedTuple

from coordinator.api import CoordinationError, MultiFailed, NoNode, Operation, Result, SessionLost
from coordinator.primitives.records import record
from replica.api.causes import CAUSES
from replica.api.errors import Aborted
from replica.storage.runtime.environment import Clock

MOST_ROWS = 10_000
MOST_CHILDREN = 100
MOST_TRACED_REQUESTS = 50_000  # this also ends the trace of a client that has crashed


@record
class Get:
    path: str
    has_watch: bool


@record
class Exists:
    path: str
    has_watch: bool


@record
class Children:
    path: str
    has_watch: bool


@record
class Sync:
    path: str


@record
class Multi:
    operations: tuple[Operation, ...]


Request = Operation | Get | Exists | Children | Sync | Multi
_ANY_GET = Get("", False)


@record
class Failure:
    """An answer that is an error; `index` is the position of the operation of a multi that failed."""

    error: type[CoordinationError]
    index: int = -1

    @classmethod
    def of(cls, problem: CoordinationError) -> Failure:
        """Without the exception itself, which would keep its whole stack alive."""
        if isinstance(problem, MultiFailed):
            return cls(type(problem.error), problem.index)
        return cls(type(problem))


Outcome = Result | Sequence[str] | Sequence[Result] | Failure
"""A result; of `Children` the names, of `Multi` one result an operation."""


class MessageType(StrEnum):
    """Which way a message went; of a request that died with its session the end is FINALIZE."""

    REQUEST = "Request"
    RESPONSE = "Response"
    FINALIZE = "Finalize"


class Message(NamedTuple):
    """One message; `time` in seconds since 1970. Of a response, `request` is what it answers.

    `xid` counts the requests of all sessions of the server. Of a listing only `MOST_CHILDREN` names are kept.
    """

    type: MessageType
    time: float
    session_id: int
    xid: int
    request: Request
    duration_seconds: float = 0.0
    outcome: Outcome = None


class Call:
    """One request in flight. The end of its `with` block logs the response: `result`, or the error that was raised.

    The response to a cancelled request is not known.
    """

    # Set only while a trace is recorded.
    causes: tuple[str, ...] = ()
    values: Sequence[bytes] = ()  # what each Get returned
    knows_check_not_exists = True

    def __init__(self, log: ZooKeeperLog, session_id: int, xid: int, request: Request, sent: float) -> None:
        self.result: Outcome = None
        self._log = log
        self._session_id = session_id
        self._xid = xid
        self._request = request
        self._sent = sent
        # In how many rows each of its messages shows: a multi and its operations have one each.
        self.rows = 1 + len(request.operations) if isinstance(request, Multi) else 1
        self._end = MessageType.REQUEST
        self._answered = sent

    def __enter__(self) -> Call:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, problem: BaseException | None, trace: TracebackType | None
    ) -> None:
        if problem is None:
            self._end = MessageType.RESPONSE
            if isinstance(self._request, Children) and isinstance(self.result, list):
                self.result = self.result[:MOST_CHILDREN]
        elif isinstance(problem, CoordinationError):
            self._end = MessageType.FINALIZE if isinstance(problem, SessionLost) else MessageType.RESPONSE
            self.result = Failure.of(problem)
        else:
            return
        self._answered = self._log.now()
        self._log.add(self.rows, self.responses)

    def requests(self) -> list[Message]:
        return [self.request()]

    def responses(self) -> list[Message]:
        return [self.response()]

    def request(self) -> Message:
        return Message(MessageType.REQUEST, self._sent, self._session_id, self._xid, self._request)

    def response(self) -> Message:
        duration = self._answered - self._sent
        return Message(self._end, self._answered, self._session_id, self._xid, self._request, duration, self.result)


class Reads(Call):
    """Gets that are sent together, logged as one message each. `result` lists their stats, None for no znode."""

    def __init__(self, log: ZooKeeperLog, session_id: int, xid: int, paths: Sequence[str], sent: float) -> None:
        super().__init__(log, session_id, xid, _ANY_GET, sent)
        self._paths = tuple(paths)
        self.rows = len(paths)

    def requests(self) -> list[Message]:
        return self._for_each_path(self.request(), [None] * self.rows)

    def responses(self) -> list[Message]:
        results = self.result if isinstance(self.result, list) else [self.result] * self.rows
        return self._for_each_path(self.response(), [result or Failure(NoNode) for result in results])

    def _for_each_path(self, message: Message, outcomes: Sequence[Outcome]) -> list[Message]:
        return [
            message._replace(xid=xid, request=Get(path, False), outcome=outcome)
            for xid, (path, outcome) in enumerate(zip(self._paths, outcomes, strict=True), self._xid)
        ]


class ZooKeeperLog:
    """The last messages, oldest first, as many as show in `MOST_ROWS` rows."""

    def __init__(self, clock: Clock) -> None:
        self.now = clock.now
        self._messages: deque[tuple[int, Callable[[], list[Message]]]] = deque()
        self._rows = 0
        self._requests = 0
        self._traces: dict[str, list[Call]] = {}
        self.knows_check_not_exists = True  # of the latest session

    def __iter__(self) -> Iterator[Message]:
        return iter([message for _, messages in self._messages for message in messages()])

    def call(self, session_id: int, request: Request) -> Call:
        """Logs the request, and at the end of the `with` block the response."""
        self._requests += 1
        call = Call(self, session_id, self._requests, request, self.now())
        self.add(call.rows, call.requests)
        if self._traces:
            self._add_to_traces(call)
        return call

    def reads(self, session_id: int, paths: Sequence[str]) -> Reads:
        """As `call`, for a get of each path."""
        reads = Reads(self, session_id, self._requests + 1, paths, self.now())
        self._requests += len(paths)
        self.add(reads.rows, reads.requests)
        if self._traces:
            self._add_to_traces(reads)
        return reads

    def add(self, rows: int, message: Callable[[], list[Message]]) -> None:
        """The newest message, which shows in so many rows; the oldest ones make room for it."""
        self._messages.append((rows, message))
        self._rows += rows
        while self._rows > MOST_ROWS:
            self._rows -= self._messages.popleft()[0]

    # --- traces ----------------------------------------------------------------------------------------------

    def start_trace(self, trace_id: str) -> None:
        self._traces[trace_id] = []

    def end_trace(self, trace_id: str) -> None:
        self._traces.pop(trace_id, None)

    def trace(self, trace_id: str) -> list[Call]:
        """Return all calls since `start_trace`, whatever their cause. Raises Aborted if they were not kept."""
        if trace_id not in self._traces:
            raise Aborted(f"it has restarted, or has sent more than {MOST_TRACED_REQUESTS:,} requests meanwhile")
        return self._traces[trace_id]

    def _add_to_traces(self, call: Call) -> None:
        call.causes = CAUSES.get()
        call.knows_check_not_exists = self.knows_check_not_exists
        for trace_id, calls in list(self._traces.items()):
            calls.append(call)
            if len(calls) > MOST_TRACED_REQUESTS:
                self.end_trace(trace_id)
