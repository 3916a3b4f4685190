"""Sessions that outlive a request, by `session_id` (`Session.cpp`, `NamedSessionsStorage`)."""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from clickhouse_sim.sql.session.context import CLICKHOUSE, Profile
from clickhouse_sim.sql.session.session import Session
from replica.api.errors import InvalidSessionTimeout, SessionIsLocked, SessionNotFound

DEFAULT_TIMEOUT = 60
_MAX_TIMEOUT = 3600
_SWEEP_SECONDS = 10
_IN_USE = math.inf


@dataclass(slots=True)
class _Entry:
    session: Session
    expires: float = _IN_USE


class NamedSessions:
    """Thread-safe. A session serves one request at a time and expires `timeout` seconds after its last one."""

    def __init__(self, clock: Callable[[], float] = time.monotonic, profile: Profile = CLICKHOUSE) -> None:
        self._profile = profile
        self._clock = clock
        self._entries: dict[str, _Entry] = {}
        self._lock = threading.Lock()
        self._swept = clock()

    @contextmanager
    def use(self, name: str, timeout: int = DEFAULT_TIMEOUT, *, must_exist: bool = False) -> Iterator[Session]:
        """Lock a session, or make a temporary one for an empty name.

        Raises InvalidSessionTimeout, SessionNotFound and SessionIsLocked.
        """
        if timeout > _MAX_TIMEOUT:
            raise InvalidSessionTimeout(f"Session timeout {timeout} is larger than the maximum of {_MAX_TIMEOUT} s")
        entry = self._acquire(name, must_exist) if name else _Entry(Session(self._profile))
        try:
            yield entry.session
        finally:
            entry.expires = self._clock() + timeout

    def _acquire(self, name: str, must_exist: bool) -> _Entry:
        with self._lock:
            now = self._clock()
            if now > self._swept + _SWEEP_SECONDS:
                self._entries = {key: each for key, each in self._entries.items() if each.expires > now}
                self._swept = now
            entry = self._entries.get(name)
            if entry is None or entry.expires <= now:
                if must_exist:
                    raise SessionNotFound(f"Session {name} not found")
                entry = self._entries[name] = _Entry(Session(self._profile))
            elif entry.expires == _IN_USE:
                raise SessionIsLocked(f"Session {name} is locked by a concurrent client. Use one session per thread")
            entry.expires = _IN_USE
            return entry
