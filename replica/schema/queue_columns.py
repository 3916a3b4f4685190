"""The virtual columns of the queue engines (StorageKafkaUtils.cpp, StorageRabbitMQ.cpp, StorageNATS.cpp)."""

from __future__ import annotations

from replica.api.commands import ColumnDefinition
from replica.protocol.quoting import string_literal
from replica.schema.table import TableSchema

_ON_ERROR = "_raw_message String, _error String"
_COLUMNS = {
    "Kafka": "_topic LowCardinality(String), _key String, _offset UInt64, _partition UInt64, "
    "_timestamp Nullable(DateTime), _timestamp_ms Nullable(DateTime64(3)), _headers.name Array(String), "
    "_headers.value Array(String)",
    "RabbitMQ": "_exchange_name String, _channel_id String, _delivery_tag UInt64, _redelivered UInt8, "
    "_message_id String, _timestamp UInt64",
    "NATS": "_subject String",
}


def with_queue_columns(schema: TableSchema, engine: str) -> TableSchema:
    """Add those of the engine, if any, as MATERIALIZED columns, which `*` also omits."""
    if engine not in _COLUMNS:
        return schema
    pairs = (each.split() for each in f"{_COLUMNS[engine]}, {_ON_ERROR}".split(", "))
    virtual = TableSchema.from_definitions(
        ColumnDefinition(name, text, f"defaultValueOfTypeName({string_literal(text)})", "MATERIALIZED")
        for name, text in pairs
        if name not in schema
    )
    return TableSchema((*schema.columns, *virtual.columns))
