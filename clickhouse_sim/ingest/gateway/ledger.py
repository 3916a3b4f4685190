"""The interfaces between a gateway and a durable ledger."""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol, runtime_checkable

from clickhouse_sim.ingest.gateway.statistics import DedupeIdentityLedgerStats


class DedupeIdentityLedger(Protocol):
    """Decides which of the gateways that share it accepts an identity."""

    def claim(self, identity_key: str, accepted_at_ms: int) -> bool:
        """Claim an identity permanently and durably. Return True to exactly one caller.

        Raises DedupeIdentityLedgerCapacityError for a new identity in a full ledger. After any other error, the
        outcome is unknown.
        """
        ...


@runtime_checkable
class CountingLedger(Protocol):
    """A ledger that reports its usage."""

    def get_stats(self) -> DedupeIdentityLedgerStats: ...


@runtime_checkable
class TransactionalLedger(Protocol):
    """A ledger that can roll back a successful claim."""

    def on_rollback(self, undo: Callable[[], None]) -> None:
        """Call `undo` if the latest claim is rolled back."""
        ...
