"""Named places in the protocol where a test can stop or break a server."""

from __future__ import annotations

from enum import StrEnum
from typing import ClassVar

from replica.api.errors import ClickHouseError, NetworkError, TimeoutExceeded


class Point(StrEnum):
    """First in the order of an insert: those of a commit recur for each partition, and for each target of a view."""

    INSERT_RECEIVED = "insert-received"
    BEFORE_ASYNC_FLUSH = "before-async-flush"
    BEFORE_WRITE = "before-write"
    BLOCK_NUMBER_ALLOCATED = "block-number-allocated"
    BEFORE_COMMIT = "before-commit"
    AFTER_COMMIT = "after-commit"
    BEFORE_QUORUM = "before-quorum"
    BEFORE_ORIGINAL_QUORUM = "before-original-quorum"  # a duplicate waits for the pending quorum of its original
    BETWEEN_PARTITIONS = "between-partitions"
    BETWEEN_TABLE_AND_VIEW = "between-table-and-view"
    BETWEEN_SHARDS = "between-shards"  # a Distributed table writes to a shard other than its first
    BEFORE_RESPONSE = "before-response"
    BETWEEN_COMMITS = "between-commits"  # a statement other than an insert has a part of its effect
    BEFORE_DISTRIBUTED_SEND = "before-distributed-send"  # a send queue has read a file or a batch
    AFTER_DISTRIBUTED_SEND = "after-distributed-send"  # the shard has acknowledged it; the files are still there
    BEFORE_SENDING_PART = "before-sending-part"
    BEFORE_READ = "before-read"
    BEFORE_QUEUE = "before-queue"  # a table selects its next queue entries or, without a queue, merges and mutations
    BEFORE_ASSIGNMENT = "before-assignment"  # a replica looks for merges and mutations to add to the log
    BEFORE_PART_MOVE_STEP = "before-part-move-step"  # a source replica has locked a move, in any state
    AFTER_PART_MOVE_ENTRY = "after-part-move-entry"  # it has logged the entry of that state
    BEFORE_WAIT = "before-wait"  # a statement waits for a replica's queue, its mutations or a send queue
    BEFORE_OPTIMIZE_WAIT = "before-optimize-wait"  # OPTIMIZE could select nothing, and waits for the whole queue


class ConnectionDropped(NetworkError):
    """Makes an endpoint close the client's connection without a response.

    `point` is set if only the network failed there, so that the server has no error to log.
    """

    point: Point | None = None


class ProxyError(ConnectionDropped):
    """Makes the HTTP endpoint respond as a proxy does: with this status, and a page that is not ClickHouse's."""

    status: ClassVar[int]


class BadGateway(ProxyError):
    status = 502


class ServiceUnavailable(ProxyError):
    status = 503


class GatewayTimeout(ProxyError):
    status = 504


class ErrorAfterHeaders(TimeoutExceeded):
    """Makes the HTTP endpoint report the error under status 200, as after progress headers or a part of a result."""


class CoordinatorOutage(Exception):
    """Raised before or after a replicated commit: the session ends, and the insert's retries are used up.

    With an `error`, that ends the retries instead, as a time limit or KILL QUERY does.
    """

    def __init__(self, error: ClickHouseError | None = None) -> None:
        super().__init__()
        self.error = error
