CREATE TABLE events ON CLUSTER default (id UInt64, day Date, amount UInt64)
ENGINE = ReplicatedMergeTree PARTITION BY toYYYYMM(day) ORDER BY id;
