CREATE TABLE events (id UInt64, name String)
ENGINE = ReplicatedMergeTree('/clickhouse/tables/{shard}/events', '{replica}')
ORDER BY id;

CREATE TABLE stage (id UInt64, name String)
ENGINE = ReplicatedMergeTree('/clickhouse/tables/{shard}/stage', '{replica}')
ORDER BY id;
