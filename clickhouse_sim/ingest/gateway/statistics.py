"""Statistics of one gateway. They do not describe the whole pipeline."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class DedupeIdentityLedgerStats:
    """The usage and location of a durable ledger."""

    stored_identities: int
    max_identities: int
    database_path: str


@dataclass(frozen=True, slots=True)
class DedupeGatewayStats:
    """A gateway's counters since its creation, and its current state.

    `accepted_events` includes events without an identity. `durable_ledger` is None unless the ledger has statistics.
    """

    accepted_events: int
    dropped_duplicates: int
    current_cache_size: int
    active_window_seconds: float
    durable_ledger: DedupeIdentityLedgerStats | None = None
