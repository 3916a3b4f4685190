"""The running and the recent queries of a server (ClickHouse: ProcessList.cpp, QueryLog.cpp)."""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Protocol

from replica.storage.runtime.environment import Clock

MAX_ENTRIES = 10_000
MAX_CHARACTERS = 2**23
QUERY_START = "QueryStart"
NEVER_ARRIVED = "NeverArrived"  # withdraws the start of a request that an injected fault has lost
_TYPES = ("querystart", "queryfinish", "exceptionbeforestart", "exceptionwhileprocessing")


@dataclass(frozen=True, slots=True)
class QueryReport:
    """The state of a client's query.

    `type` is that of system.query_log, and the texts have no passwords. `counts` holds the progress by column, as far
    as it is measured.
    """

    type: str
    query_id: str
    query: str
    query_kind: str
    user: str
    current_database: str
    settings: Mapping[str, str] = field(default_factory=dict)
    counts: Mapping[str, int] = field(default_factory=dict)
    interface: int = 0  # 1 is native and 2 is HTTP
    http_user_agent: str = ""
    exception_code: int = 0
    exception: str = ""


class RunningQuery(Protocol):
    """A query that another thread of the server is running."""

    def state(self) -> QueryReport: ...

    def cancel(self) -> None:
        """May block."""


@dataclass(slots=True)
class Entry:
    """`time` is that of the report. `running` is None in the log."""

    query: QueryReport
    started: float
    time: float
    is_cancelled: bool = False
    running: RunningQuery | None = None

    @property
    def size(self) -> int:
        query = self.query
        texts = (query.query, query.query_id, query.exception, query.http_user_agent, *query.settings.values())
        return sum(map(len, texts))


def _is_logged(entry: Entry) -> bool:
    """Apply the query's `log_queries*` settings. Any probability above 0 counts as 1."""
    settings = {name: text.lower().replace("_", "") for name, text in entry.query.settings.items()}
    if {settings.get("log_queries"), settings.get("log_queries_probability")} & {"0", "0.0", "false"}:
        return False
    least, shortest = settings.get("log_queries_min_type", ""), settings.get("log_queries_min_query_duration_ms", "")
    if least in _TYPES and entry.query.type.lower() in _TYPES[: _TYPES.index(least)]:
        return False
    return not shortest.isdecimal() or (entry.time - entry.started) * 1000 >= float(shortest)


class QueryLog:
    """Holds the last `MAX_ENTRIES` entries, or fewer if their texts exceed `MAX_CHARACTERS`."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._running: dict[str, Entry] = {}
        self._entries: deque[Entry] = deque()
        self._size = 0
        self._posted: deque[tuple[QueryReport, RunningQuery, float]] = deque()

    def post(self, query: QueryReport, running: RunningQuery) -> int:
        """Leave a report from any thread, and return how many are waiting. Every other method collects them first."""
        self._posted.append((query, running, self._clock.now()))
        return len(self._posted)

    def collect(self) -> None:
        while self._posted:
            self._record(*self._posted.popleft())

    def _record(self, query: QueryReport, running: RunningQuery, now: float) -> None:
        earlier = self._running.pop(query.query_id, None)
        started = earlier.started if earlier else now
        if query.type == QUERY_START:
            self._running[query.query_id] = Entry(query, started, now, running=running)
        if query.type != NEVER_ARRIVED:
            self._append(Entry(query, started, now))
        elif earlier and (start := Entry(earlier.query, started, started)) in self._entries:
            self._entries.remove(start)
            self._size -= start.size

    def kill(self, query_id: str) -> RunningQuery | None:
        """Mark a query as cancelled. Return it for the caller to interrupt, or None if it is not running."""
        if (entry := self.find(query_id)) is None:
            return None
        entry.is_cancelled = True
        return entry.running

    def find(self, query_id: str) -> Entry | None:
        """Return the running query with this id."""
        self.collect()
        return self._running.get(query_id)

    def running(self) -> list[Entry]:
        """Return the running queries as of now."""
        self.collect()
        now = self._clock.now()
        return [
            Entry(each.running.state() if each.running else each.query, each.started, now, each.is_cancelled)
            for each in self._running.values()
        ]

    def entries(self) -> list[Entry]:
        self.collect()
        return list(self._entries)

    def _append(self, entry: Entry) -> None:
        if not _is_logged(entry):
            return
        self._entries.append(entry)
        self._size += entry.size
        while len(self._entries) > MAX_ENTRIES or self._size > MAX_CHARACTERS:
            self._size -= self._entries.popleft().size
