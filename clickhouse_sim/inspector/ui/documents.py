"""Answer the page's requests from cached reads, so that more browser tabs do not add load.

A large cluster is read rarely, because each read is followed by a rest. So the age of the data cannot tell the page
soon that the cluster is gone. It keeps an all-clear only while both of these hold:

- A `pulse`, which is one small request to the cluster, has succeeded in the last seconds.
- The data is within its `lifetime`, by the end of which the next read should have finished.
"""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import NamedTuple

from clickhouse_sim.cluster.errors import ClusterError
from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.sources.capture import Detail
from clickhouse_sim.inspector.sources.snapshot import Row
from clickhouse_sim.inspector.sources.source import RecordedSource, Source
from clickhouse_sim.inspector.ui.ddl_views import ddl_logs, ddl_view
from clickhouse_sim.inspector.ui.harm import Harm, cause_groups, harms
from clickhouse_sim.inspector.ui.search import search_view
from clickhouse_sim.inspector.ui.views import (
    cause_view,
    entries_view,
    overview,
    partitions_view,
    table_view,
    znode_view,
)
from coordinator.api import CoordinationError, RequestRefused
from replica.api.errors import UnknownTable

_CACHED_TABLES = 4
_REST = 3  # a read is repeated no sooner than this many times its duration
_SLOWDOWN = 3  # a read may take this many times as long as the last, as when a busy table is read again
_PULSE_SECONDS = 1.0  # for which the other tabs share a pulse


class _Times(NamedTuple):
    """Of a read. `started` and `expires` are on the monotonic clock, and `lifetime` is in seconds from `started`."""

    started: float
    expires: float
    lifetime: float


class _Cached(NamedTuple):
    times: _Times
    document: Row
    diagnosis: Diagnosis
    harms: Sequence[Harm] = ()


class Documents:
    """Thread-safe. Methods raise the errors of the source, and UnknownTable.

    `options` select the same source in another command. The page shows them, so they must not have credentials.
    """

    def __init__(
        self,
        source: Callable[[], Source],
        scope: str,
        stuck_after: float,
        refresh: float,
        options: Sequence[str] = (),
        accepted: Sequence[str] = (),
    ) -> None:
        self._source = source
        self._scope = scope
        self._stuck_after = stuck_after
        self._accepted = accepted
        self._refresh = refresh
        self._options = options
        self._lock = threading.RLock()  # one read at a time keeps the rate limit, and a Diagnosis is not thread-safe
        self._overview: _Cached | None = None
        self._tables: dict[str, _Cached] = {}
        self._durations: dict[str | None, float] = {}  # of the last read of each table, and of the overview
        self._pulse_lock = threading.Lock()  # a pulse does not wait for a read
        self._pulsed_at = -math.inf
        self._failed_at = -math.inf

    def pulse(self) -> Row:
        """Raise the source's error unless its Keeper responds. What was read before a failure is read again."""
        with self._pulse_lock:
            if (started := time.monotonic()) >= self._pulsed_at + _PULSE_SECONDS:
                try:
                    with suppress(RequestRefused):  # a refusal is a response
                        self._source().read(lambda reader: reader.exists("/"))
                except (ClusterError, CoordinationError):
                    self._failed_at = time.monotonic()
                    raise
                self._pulsed_at = started
        return {"responds": True}

    def overview(self) -> Row:
        cached = self._cluster()
        return cached.document | {"lifetime": cached.times.lifetime}

    def cause(self, kind: str, path: str = "", page: int = 1) -> Row:
        return cause_view(self._cluster().harms, kind, path, page)

    def search(self, query: str, section: str = "", page: int = 1) -> Row:
        with self._lock:
            cluster = self._cluster()
            return search_view(cluster.diagnosis, cluster.harms, query, section, page)

    def ddl(self, path: str, query: str = "", state: str = "", page: int = 1) -> Row:
        cluster = self._cluster()
        for log in ddl_logs(cluster.diagnosis):
            if log.path == path:
                groups = cause_groups(each for each in cluster.harms if each.is_at(path))
                return ddl_view(log, query, state, page) | {"groups": groups}
        raise UnknownTable(f"no DDL queue or Replicated database was found at {path}")

    def table(self, path: str, page: int = 1) -> Row:
        with self._lock:
            cached = self._table(path)
            partitions = partitions_view(cached.diagnosis.waits[0], page)
            return cached.document | {"partitions": partitions, "lifetime": cached.times.lifetime}

    def entries(self, path: str, replica: str = "", cause: str = "", query: str = "", page: int = 1) -> Row:
        with self._lock:
            cached = self._table(path)
            view = entries_view(cached.diagnosis.waits[0], replica, cause, query, page)
            return view | {"lifetime": cached.times.lifetime}

    def znode(self, table: str, path: str) -> Row:
        return znode_view((self._tables.get(table) or self._table(table)).diagnosis.snapshot, path)

    def _cluster(self) -> _Cached:
        with self._lock:
            if self._overview is None or self._is_due(self._overview.times):
                started, source = time.monotonic(), self._source()
                diagnosis = Diagnosis(
                    source.snapshot(self._scope, Detail.DIAGNOSIS), self._stuck_after, self._accepted
                )
                found = harms(diagnosis, self._options)
                document = overview(diagnosis, found)
                document |= {
                    "source": source.name,
                    "refresh": 0 if isinstance(source, RecordedSource) else self._refresh,
                }
                self._overview = _Cached(self._times(source, started), document, diagnosis, found)
            return self._overview

    def _table(self, path: str) -> _Cached:
        with self._lock:
            cached = self._tables.pop(path, None)
            if cached is None or self._is_due(cached.times):
                cached = self._read_table(path)
            self._tables = dict([*self._tables.items(), (path, cached)][-_CACHED_TABLES:])
            return cached

    def _read_table(self, path: str) -> _Cached:
        if any(each["path"] == path for each in self.overview()["tables"]):
            started, source = time.monotonic(), self._source()
            snapshot = source.snapshot(path, Detail.EVERYTHING)
            if snapshot.tables:
                diagnosis = Diagnosis(snapshot, self._stuck_after, self._accepted)
                document = table_view(diagnosis, self._cluster().harms, self._options)
                return _Cached(self._times(source, started, path), document, diagnosis)
        raise UnknownTable(f"no znodes found for table {path}")

    def _is_due(self, times: _Times) -> bool:
        return times.expires <= time.monotonic() or times.started < self._failed_at

    def _times(self, source: Source, started: float, table: str | None = None) -> _Times:
        """The rest follows the shorter of the last two reads, so that one that hung does not delay the next."""
        if isinstance(source, RecordedSource):
            return _Times(started, math.inf, 0)
        now = time.monotonic()
        duration = now - started
        previous, self._durations[table] = self._durations.get(table, 0), duration
        expires = max(started + self._refresh, now + _REST * min(previous, duration))
        # The page asks again up to `refresh` seconds after the expiry.
        return _Times(started, expires, expires - started + self._refresh + _SLOWDOWN * max(previous, duration))
