"""Accept or drop each event, using an in-memory window and an optional ledger."""

from __future__ import annotations

import math
import threading
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from enum import StrEnum
from functools import partial
from pathlib import Path

from clickhouse_sim.ingest.gateway.clock import steady_clock
from clickhouse_sim.ingest.gateway.errors import DedupeConfigError, DedupeGatewayDestroyedError
from clickhouse_sim.ingest.gateway.identity import Event, IdentitySource, identity_of
from clickhouse_sim.ingest.gateway.ledger import CountingLedger, DedupeIdentityLedger, TransactionalLedger
from clickhouse_sim.ingest.gateway.sqlite_ledger import SqliteIdentityLedger
from clickhouse_sim.ingest.gateway.statistics import DedupeGatewayStats
from clickhouse_sim.ingest.gateway.window_memory import WindowMemory
from clickhouse_sim.ingest.gateway.windows import chosen_windows, is_duration, require_duration


class FilterReason(StrEnum):
    """Why an event was accepted or dropped."""

    ACCEPTED = "accepted"
    DUPLICATE = "duplicate"
    ACCEPTED_WITHOUT_IDENTITY = "accepted_without_identity"


@dataclass(frozen=True, slots=True)
class DedupeFilterResult:
    """A decision, without any data from the event. A duplicate counts as delivered and needs no retry."""

    accepted: bool
    reason: FilterReason
    identity_source: IdentitySource


def _results(accepted: bool, reason: FilterReason) -> Mapping[IdentitySource, DedupeFilterResult]:
    return {source: DedupeFilterResult(accepted, reason, source) for source in IdentitySource}


_ACCEPTED = _results(True, FilterReason.ACCEPTED)
_DUPLICATE = _results(False, FilterReason.DUPLICATE)
_WITHOUT_IDENTITY = DedupeFilterResult(True, FilterReason.ACCEPTED_WITHOUT_IDENTITY, IdentitySource.NONE)


class DedupeGateway:
    """Accepts each identity once per window, or once ever with a durable ledger. Thread-safe.

    Create one per process and call either `filter` or `filter_with_result` once per delivery.

    Pass a `preset` (`standard`, `heavy-duplicates`, `high-latency`, `cross-node-busy`) or both windows.
    `now_provider` returns milliseconds and defaults to a monotonic clock. Identities expire only in `cleanup()`,
    which `auto_cleanup` runs during filtering at most every `auto_cleanup_interval_seconds`.

    `durable_identity_ledger_path` names an SQLite file for up to `max_durable_identities`, which gateways and
    processes can share. Alternatively, pass your own `identity_ledger`.

    Raises DedupeConfigError for invalid options and DedupeIdentityLedgerError for an unusable file.
    """

    def __init__(
        self,
        preset: str | None = None,
        *,
        sliding_window_seconds: float | None = None,
        max_sliding_window_seconds: float | None = None,
        auto_cleanup: bool = True,
        auto_cleanup_interval_seconds: float = 30,
        now_provider: Callable[[], float] | None = None,
        durable_identity_ledger_path: str | Path | None = None,
        max_durable_identities: int | None = None,
        identity_ledger: DedupeIdentityLedger | None = None,
    ) -> None:
        self._windows = chosen_windows(preset, sliding_window_seconds, max_sliding_window_seconds)
        if not isinstance(auto_cleanup, bool):
            raise DedupeConfigError(f"auto_cleanup must be True or False, not {auto_cleanup!r}.")
        require_duration("auto_cleanup_interval_seconds", auto_cleanup_interval_seconds)
        self._now = steady_clock() if now_provider is None else now_provider
        self._window_seconds = self._windows.sliding_seconds
        self._cleanup_interval_ms = _milliseconds(auto_cleanup_interval_seconds)
        # No automatic cleanup is due in this time range. It starts empty, or unbounded if cleanup is manual.
        self._tidy_from, self._tidy_until = (math.inf, math.inf) if auto_cleanup else (-math.inf, math.inf)
        self._memory = WindowMemory()
        self._accepted = 0
        self._dropped = 0
        self._destroyed = False
        self._one_at_a_time = threading.RLock()
        self._own_ledger = _opened(durable_identity_ledger_path, max_durable_identities, identity_ledger)
        self._ledger: DedupeIdentityLedger | None = (
            identity_ledger if identity_ledger is not None else self._own_ledger
        )
        self._transactional = identity_ledger if isinstance(identity_ledger, TransactionalLedger) else None

    def filter(self, event: Event | None) -> bool:
        """Return whether the event is accepted. Raises as `filter_with_result` does."""
        return self.filter_with_result(event).accepted

    def filter_with_result(self, event: Event | None) -> DedupeFilterResult:
        """Accept or drop one delivery and return the reason.

        Raises DedupeGatewayDestroyedError or the ledger's error, in which case nothing is recorded or counted.
        """
        with self._one_at_a_time:
            if self._destroyed:
                raise DedupeGatewayDestroyedError("This gateway was destroyed. Create a new one.")
            identity, source = identity_of(event)
            if identity is None:
                self._accepted += 1
                return _WITHOUT_IDENTITY
            now = self._now()
            if not self._tidy_from <= now < self._tidy_until:
                self._clean_up(now)
            if identity in self._memory or not self._may_accept(identity, now):
                self._dropped += 1
                return _DUPLICATE[source]
            self._memory.remember(identity, now)
            self._accepted += 1
            if self._transactional is not None:
                self._transactional.on_rollback(partial(self._revoke, identity))
            return _ACCEPTED[source]

    def update_window(self, seconds: float) -> None:
        """Set the window, clamped to its bounds. Values that are not positive and finite are ignored."""
        if is_duration(seconds):
            self._window_seconds = min(max(seconds, self._windows.sliding_seconds), self._windows.max_seconds)

    def get_stats(self) -> DedupeGatewayStats:
        """Return the counters and current state."""
        with self._one_at_a_time:
            stats = self._ledger.get_stats() if isinstance(self._ledger, CountingLedger) else None
            return DedupeGatewayStats(self._accepted, self._dropped, len(self._memory), self._window_seconds, stats)

    def cleanup(self) -> None:
        """Forget identities that are older than the window; one that is exactly as old stays."""
        with self._one_at_a_time:
            self._forget_older(self._now())

    def destroy(self) -> None:
        """Clear memory and counters, and close the ledger if the gateway opened it. Idempotent.

        The ledger's rows are kept. The gateway cannot filter afterwards.
        """
        with self._one_at_a_time:
            self._destroyed = True
            self._memory = WindowMemory()
            self._accepted = self._dropped = 0
            self._ledger = None
            if self._own_ledger is not None:
                self._own_ledger.close()

    def _revoke(self, identity: str) -> None:
        """Undo an acceptance whose claim was rolled back, so that a retry is accepted."""
        with self._one_at_a_time:
            if not self._destroyed:
                self._memory.discard(identity)
                self._accepted -= 1

    def _may_accept(self, identity: str, now: float) -> bool:
        return self._ledger is None or self._ledger.claim(identity, int(now))

    def _clean_up(self, now: float) -> None:
        """Expire identities and schedule the next cleanup. Also runs after the clock jumps backward."""
        self._forget_older(now)
        self._tidy_from, self._tidy_until = now, now + self._cleanup_interval_ms

    def _forget_older(self, now: float) -> None:
        if not math.isfinite(now):  # it would expire every identity
            raise DedupeConfigError(f"now_provider must return a finite number of milliseconds, not {now!r}.")
        self._memory.forget_before(now - _milliseconds(self._window_seconds))


def _milliseconds(seconds: float) -> float:
    """Convert and round to a microsecond, so that 1.005 s is exactly 1005 ms."""
    return round(min(seconds, 1e300) * 1000, 3)  # a larger integer would overflow in float arithmetic


def _opened(
    path: str | Path | None, max_identities: int | None, identity_ledger: DedupeIdentityLedger | None
) -> SqliteIdentityLedger | None:
    """Open the gateway's own ledger, if configured. Raises DedupeConfigError for conflicting options."""
    if path is not None and identity_ledger is not None:
        raise DedupeConfigError("Choose durable_identity_ledger_path or identity_ledger, not both.")
    if identity_ledger is not None and not callable(getattr(identity_ledger, "claim", None)):
        raise DedupeConfigError("identity_ledger has no claim(identity_key, accepted_at_ms).")
    if path is None and max_identities is None:
        return None
    if path is None or max_identities is None:
        raise DedupeConfigError("durable_identity_ledger_path and max_durable_identities must be set together.")
    return SqliteIdentityLedger(path, max_identities)
