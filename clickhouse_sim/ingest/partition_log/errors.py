"""Partition log errors. Each has a stable `code` for programs."""

from __future__ import annotations

from typing import ClassVar


class PartitionLogError(Exception):
    """Base class of partition log errors. `status` is the HTTP status."""

    code: ClassVar[str] = "ERR_PARTITION_LOG"
    status: ClassVar[int] = 500


class BadRequest(PartitionLogError, ValueError):
    """A request field is invalid. Nothing was changed."""

    code = "ERR_BAD_REQUEST"
    status = 400


class BadSetting(PartitionLogError, ValueError):
    """An environment variable, address or duration is invalid."""

    code = "ERR_BAD_SETTING"
    status = 400


class DuplicateInTransaction(PartitionLogError):
    """A transaction contained a duplicate and was rolled back (`unique_violation`)."""

    code = "ERR_UNIQUE_VIOLATION"
    status = 409
    sqlstate = "23505"


class UnknownTransactionId(PartitionLogError):
    """A transaction acknowledged an unknown or undelivered message and was rolled back."""

    code = "ERR_UNKNOWN_TRANSACTION_ID"
    status = 409


class StorageUnavailable(PartitionLogError):
    """The database failed or did not confirm the request. It is safe to push the same ids again."""

    code = "ERR_STORAGE_UNAVAILABLE"
    status = 503


class StorageUnsuitable(PartitionLogError):
    """The database is another program's, or has a newer format or an unsupported encoding."""

    code = "ERR_STORAGE_UNSUITABLE"


class BrokerUnreachable(PartitionLogError):
    """No broker answers at the address."""

    code = "ERR_BROKER_UNREACHABLE"


class BrokerRefused(PartitionLogError):
    """The broker returned an error response."""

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
