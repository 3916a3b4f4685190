"""Answer the page's requests from cached reads, so that more browser tabs do not add load."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from typing import NamedTuple

from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.sources.capture import Detail
from clickhouse_sim.inspector.sources.snapshot import Row, Snapshot
from clickhouse_sim.inspector.sources.source import LiveSource, Source
from clickhouse_sim.inspector.ui.views import overview, table_view, znode_view
from replica.api.errors import UnknownTable

_CACHED_TABLES = 4
# A read is repeated no sooner than this many times its duration.
_TABLE_REST, _OVERVIEW_REST = 3, 20


class _Cached(NamedTuple):
    expires: float
    document: Row
    snapshot: Snapshot


class Documents:
    """Thread-safe. Methods raise the errors of the source, and UnknownTable."""

    def __init__(self, source: Callable[[], Source], scope: str, stuck_after: float, refresh: float) -> None:
        self._source = source
        self._scope = scope
        self._stuck_after = stuck_after
        self._refresh = refresh
        self._lock = threading.RLock()  # one read at a time keeps the rate limit
        self._overview: _Cached | None = None
        self._tables: dict[str, _Cached] = {}

    def overview(self) -> Row:
        with self._lock:
            if self._overview is None or self._overview.expires <= time.monotonic():
                started, source = time.monotonic(), self._source()
                snapshot = source.snapshot(self._scope, Detail.DIAGNOSIS)
                document = overview(Diagnosis(snapshot, self._stuck_after))
                document |= {"source": source.name, "refresh": self._refresh * isinstance(source, LiveSource)}
                self._overview = _Cached(self._expiry(started, _OVERVIEW_REST), document, snapshot)
            return self._overview.document

    def table(self, path: str) -> Row:
        return self._table(path).document

    def znode(self, table: str, path: str) -> Row:
        return znode_view((self._tables.get(table) or self._table(table)).snapshot, path)

    def _table(self, path: str) -> _Cached:
        with self._lock:
            cached = self._tables.pop(path, None)
            if cached is None or cached.expires <= time.monotonic():
                cached = self._read_table(path)
            self._tables = dict([*self._tables.items(), (path, cached)][-_CACHED_TABLES:])
            return cached

    def _read_table(self, path: str) -> _Cached:
        if any(each["path"] == path for each in self.overview()["tables"]):
            started = time.monotonic()
            snapshot = self._source().snapshot(path, Detail.EVERYTHING)
            if snapshot.tables:
                document = table_view(Diagnosis(snapshot, self._stuck_after))
                return _Cached(self._expiry(started, _TABLE_REST), document, snapshot)
        raise UnknownTable(f"no znodes found for table {path}")

    def _expiry(self, started: float, rest: float) -> float:
        now = time.monotonic()
        return max(started + self._refresh, now + rest * (now - started))
