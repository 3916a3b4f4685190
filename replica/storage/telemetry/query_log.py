"""The running and the recent queries of a server (ClickHouse: ProcessList.cpp, QueryLog.cpp)."""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass
from typing import Protocol

from replica.api.commands.clients import NEVER_ARRIVED, QUERY_START, REPORT_SECONDS, ReportQuery
from replica.storage.runtime.environment import Clock

MAX_ENTRIES = 10_000
MAX_CHARACTERS = 2**23
_SILENT_SECONDS = 10 * REPORT_SECONDS
_TYPES = ("querystart", "queryfinish", "exceptionbeforestart", "exceptionwhileprocessing")


class OwnQuery(Protocol):
    """A query that runs in the server's process."""

    def state(self) -> ReportQuery: ...

    def cancel(self) -> None:
        """May block."""


@dataclass(slots=True)
class Entry:
    """`time` is that of the report."""

    query: ReportQuery
    started: float
    time: float
    is_cancelled: bool = False
    own: OwnQuery | None = None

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
        self._posted: deque[tuple[ReportQuery, OwnQuery, float]] = deque()

    def post(self, query: ReportQuery, own: OwnQuery) -> int:
        """Leave a report from any thread, and return how many are waiting. Every other method collects them first."""
        self._posted.append((query, own, self._clock.now()))
        return len(self._posted)

    def collect(self) -> None:
        while self._posted:
            self._record(*self._posted.popleft())

    def report(self, query: ReportQuery) -> bool:
        """Record a query's start, progress or end. Return whether KILL QUERY has cancelled it."""
        self.collect()
        return self._record(query, None, self._clock.now())

    def _record(self, query: ReportQuery, own: OwnQuery | None, now: float) -> bool:
        earlier = self._running.pop(query.query_id, None)
        started, is_cancelled = (earlier.started, earlier.is_cancelled) if earlier else (now, False)
        if earlier is None:
            self._expire()
        if query.type == QUERY_START:
            self._running[query.query_id] = Entry(query, started, now, is_cancelled, own)
        if query.type == NEVER_ARRIVED:
            if earlier and (start := Entry(earlier.query, started, started)) in self._entries:
                self._entries.remove(start)
                self._size -= start.size
        elif earlier is None or query.type != QUERY_START:
            self._append(Entry(query, started, now))
        return is_cancelled

    def kill(self, query_id: str) -> OwnQuery | None:
        """Mark a query as cancelled. Return it if the caller must interrupt it."""
        if (entry := self.find(query_id)) is None:
            return None
        entry.is_cancelled = True
        return entry.own

    def find(self, query_id: str) -> Entry | None:
        """Return the running query with this id."""
        self.collect()
        return self._running.get(query_id)

    def running(self) -> list[Entry]:
        """Return the running queries as of now."""
        self.collect()
        self._expire()
        now = self._clock.now()
        return [
            Entry(each.own.state() if each.own else each.query, each.started, now, each.is_cancelled)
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

    def _expire(self) -> None:
        """Forget the queries of clients that have stopped reporting."""
        oldest = self._clock.now() - _SILENT_SECONDS
        self._running = {key: each for key, each in self._running.items() if each.own or each.time >= oldest}
