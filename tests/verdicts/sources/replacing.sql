CREATE TABLE events (id UInt64, name String) ENGINE = ReplicatedReplacingMergeTree ORDER BY id;
