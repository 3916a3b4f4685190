"""Request and result types, and the encoding of a segment's body."""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Any

from clickhouse_sim.ingest.partition_log.defaults import DEFAULT_GROUP, DEFAULT_PARTITION, DEFAULT_WINDOW_SECONDS

ZERO_UUID = "00000000-0000-0000-0000-000000000000"
"""The message id of an original that retention has deleted: it cannot be read back."""
MICROSECONDS = 1_000_000


class PushStatus(StrEnum):
    QUEUED = "queued"
    DUPLICATE = "duplicate"


@dataclass(frozen=True, slots=True)
class PushItem:
    """A message to store. `payload` is any JSON value."""

    queue: str
    transaction_id: str
    payload: Any = None
    partition: str = DEFAULT_PARTITION


@dataclass(frozen=True, slots=True)
class Receipt:
    """The result of pushing an item. A duplicate has the original's id and offset; see `ZERO_UUID`."""

    status: PushStatus
    message_id: str
    offset: int


@dataclass(frozen=True, slots=True)
class Message:
    """A message with the id that it is stored under."""

    message_id: str
    transaction_id: str
    payload: Any


@dataclass(frozen=True, slots=True)
class Delivery:
    """A message as delivered to a consumer. `offset` is its position in the partition."""

    message_id: str
    transaction_id: str
    payload: Any
    offset: int


@dataclass(frozen=True, slots=True)
class Popped:
    """Messages of one partition, oldest first. Without messages, there is no partition."""

    partition: str | None
    deliveries: tuple[Delivery, ...]


class AckStatus(StrEnum):
    """The result of an acknowledgement. A group can acknowledge only messages that were delivered to it."""

    ACKED = "acked"
    ALREADY_ACKED = "already_acked"
    NOT_DELIVERED = "not_delivered"
    UNKNOWN = "unknown"
    """The partition has no such message."""

    @property
    def is_done(self) -> bool:
        """Whether the message is now acknowledged."""
        return self in (AckStatus.ACKED, AckStatus.ALREADY_ACKED)


@dataclass(frozen=True, slots=True)
class AckItem:
    """A message that a consumer group has processed."""

    queue: str
    transaction_id: str
    partition: str = DEFAULT_PARTITION
    group: str = DEFAULT_GROUP


@dataclass(frozen=True, slots=True)
class QueueOptions:
    """A queue's options in seconds. 0 disables deduplication or deletion."""

    dedup_window_seconds: int = DEFAULT_WINDOW_SECONDS
    retention_seconds: int = 0


def encoded(messages: Sequence[Message]) -> bytes:
    """The body of a segment."""
    rows = [[message.message_id, message.transaction_id, message.payload] for message in messages]
    return json.dumps(rows, separators=(",", ":")).encode()


def decoded(body: bytes) -> list[Message]:
    """What `encoded` wrote."""
    return [Message(*row) for row in json.loads(body)]
