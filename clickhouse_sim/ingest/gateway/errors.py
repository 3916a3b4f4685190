"""Gateway errors. Each has a stable `code` for programs."""

from __future__ import annotations

from typing import ClassVar


class DedupeError(Exception):
    """Base class of gateway errors."""

    code: ClassVar[str] = "ERR_DEDUPE"


class DedupeConfigError(DedupeError, ValueError):
    """An option, configuration field or route is invalid."""

    code = "ERR_DEDUPE_CONFIG"


class DedupeGatewayDestroyedError(DedupeError):
    """The gateway was used after `destroy()`."""

    code = "ERR_DEDUPE_GATEWAY_DESTROYED"


class DedupeIdentityLedgerError(DedupeError):
    """The ledger could not be opened or written. The caller may retry."""

    code = "ERR_DEDUPE_IDENTITY_LEDGER"


class DedupeIdentityLedgerCapacityError(DedupeIdentityLedgerError):
    """The ledger is full, so a new identity was refused. Nothing was evicted."""

    code = "ERR_DEDUPE_IDENTITY_LEDGER_CAPACITY"

    def __init__(self, stored_identities: int, max_identities: int) -> None:
        super().__init__(
            f"The identity ledger is full ({stored_identities:,} of {max_identities:,}) and rejects new identities. "
            "Known identities are still detected. Pause the producer, then archive or replace the ledger."
        )
        self.stored_identities = stored_identities
        self.max_identities = max_identities
