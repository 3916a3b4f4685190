"""What a partition log refuses; `code` is for programs, the message says what to do."""

from __future__ import annotations

from typing import ClassVar


class PartitionLogError(Exception):
    """Base of all of them. `status` is what HTTP answers."""

    code: ClassVar[str] = "ERR_PARTITION_LOG"
    status: ClassVar[int] = 500


class BadRequest(PartitionLogError, ValueError):
    """A field of a request that cannot be what it is; the whole request is refused, nothing of it is done."""

    code = "ERR_BAD_REQUEST"
    status = 400


class BadSetting(PartitionLogError, ValueError):
    """A setting of a broker that is none."""

    code = "ERR_BAD_SETTING"
    status = 400


class DuplicateInTransaction(PartitionLogError):
    """A message of a transaction is stored already: all of the transaction was rolled back (a `unique_violation`)."""

    code = "ERR_UNIQUE_VIOLATION"
    status = 409
    sqlstate = "23505"


class UnknownTransactionId(PartitionLogError):
    """An acknowledgement in a transaction names what the partition does not hold, or what the group has not got yet:
    all of it was rolled back."""

    code = "ERR_UNKNOWN_TRANSACTION_ID"
    status = 409


class StorageUnavailable(PartitionLogError):
    """The database did not do it, or did not say whether it did. To push again with the same ids is safe."""

    code = "ERR_STORAGE_UNAVAILABLE"
    status = 503


class StorageUnsuitable(PartitionLogError):
    """What is at the address is no database of a partition log."""

    code = "ERR_STORAGE_UNSUITABLE"


class BrokerUnreachable(PartitionLogError):
    """No broker answers at the address."""

    code = "ERR_BROKER_UNREACHABLE"


class BrokerRefused(PartitionLogError):
    """A broker answered with an error, whose code and message these are."""

    def __init__(self, message: str, code: str, status: int) -> None:
        super().__init__(message)
        self.broker_code = code
        self.broker_status = status


def partition_locked(seconds: float) -> StorageUnavailable:
    """Build the error for a request that timed out waiting for a partition's lock."""
    return StorageUnavailable(
        f"Timed out after {seconds:g} s waiting for a partition that another transaction has locked. "
        "Nothing was written. Retry the request, or find that transaction in pg_stat_activity."
    )
