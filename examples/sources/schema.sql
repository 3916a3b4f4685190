-- A batch can arrive twice, also with other boundaries. This engine keeps one row for each id.
CREATE TABLE events (id UInt64, name String)
ENGINE = ReplicatedReplacingMergeTree('/clickhouse/tables/{shard}/events', '{replica}')
ORDER BY id;
