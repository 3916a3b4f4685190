CREATE TABLE events ON CLUSTER main (id UInt64, day Date, amount UInt64)
ENGINE = ReplicatedMergeTree('/clickhouse/{zone}/{shard}/events', '{replica}') ORDER BY id
