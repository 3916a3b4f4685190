"""The virtual columns of the declared engines (StorageKafkaUtils.cpp, VirtualColumnUtils.cpp and the like)."""

from __future__ import annotations

from replica.api.commands import FILE_ENGINES, ColumnDefinition
from replica.protocol.quoting import string_literal
from replica.schema.table import TableSchema

_ON_ERROR = "_raw_message String, _error String"
_COLUMNS = {
    "Kafka": "_topic LowCardinality(String), _key String, _offset UInt64, _partition UInt64, "
    "_timestamp Nullable(DateTime), _timestamp_ms Nullable(DateTime64(3)), _headers.name Array(String), "
    f"_headers.value Array(String), {_ON_ERROR}",
    "RabbitMQ": "_exchange_name String, _channel_id String, _delivery_tag UInt64, _redelivered UInt8, "
    f"_message_id String, _timestamp UInt64, {_ON_ERROR}",
    "NATS": f"_subject String, {_ON_ERROR}",
    "FileLog": "_filename LowCardinality(String), _offset UInt64, _raw_record String, _error String",
    "MaterializedPostgreSQL": "_sign Int8, _version UInt64",
    **dict.fromkeys(
        FILE_ENGINES,
        "_path LowCardinality(String), _file LowCardinality(String), _size Nullable(UInt64), "
        "_time Nullable(DateTime), _etag LowCardinality(String), _row_number Nullable(Int64)",
    ),
}


def with_queue_columns(schema: TableSchema, engine: str) -> TableSchema:
    """Add those of the engine, if any, as MATERIALIZED columns, which `*` also omits."""
    if engine not in _COLUMNS:
        return schema
    pairs = (each.split() for each in _COLUMNS[engine].split(", "))
    virtual = TableSchema.from_definitions(
        ColumnDefinition(name, text, f"defaultValueOfTypeName({string_literal(text)})", "MATERIALIZED")
        for name, text in pairs
        if name not in schema
    )
    return TableSchema((*schema.columns, *virtual.columns))
