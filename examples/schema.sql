CREATE TABLE events (id UInt64, name String, loaded_at DateTime)
ENGINE = ReplicatedMergeTree('/clickhouse/tables/{shard}/events', '{replica}')
ORDER BY id;
