"""The partition log: an append-only queue that stores each transaction id of a partition once within its window.

It needs no cluster::

    from clickhouse_sim.ingest.partition_log import PushItem, open_log

    log = open_log("events.sqlite")
    receipts = log.push([PushItem("orders", "order-1", {"amount": 3})])

It follows the deduplication of Queen MQ; docs/guides/partition-log.md lists its guarantees and differences.
"""

from clickhouse_sim.ingest.partition_log.errors import (
    BadRequest,
    BadSetting,
    BrokerRefused,
    BrokerUnreachable,
    DuplicateInTransaction,
    PartitionLogError,
    StorageUnavailable,
    StorageUnsuitable,
    UnknownTransactionId,
)
from clickhouse_sim.ingest.partition_log.log import LogStats, PartitionLog
from clickhouse_sim.ingest.partition_log.messages import (
    ZERO_UUID,
    AckItem,
    AckStatus,
    Delivery,
    Popped,
    PushItem,
    PushStatus,
    QueueOptions,
    Receipt,
)
from clickhouse_sim.ingest.partition_log.opening import open_log, open_storage
from clickhouse_sim.ingest.partition_log.settings import BrokerSettings, settings_from

__all__ = [
    "ZERO_UUID",
    "AckItem",
    "AckStatus",
    "BadRequest",
    "BadSetting",
    "BrokerRefused",
    "BrokerSettings",
    "BrokerUnreachable",
    "Delivery",
    "DuplicateInTransaction",
    "LogStats",
    "PartitionLog",
    "PartitionLogError",
    "Popped",
    "PushItem",
    "PushStatus",
    "QueueOptions",
    "Receipt",
    "StorageUnavailable",
    "StorageUnsuitable",
    "UnknownTransactionId",
    "open_log",
    "open_storage",
    "settings_from",
]
