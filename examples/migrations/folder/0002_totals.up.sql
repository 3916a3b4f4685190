CREATE TABLE totals ON CLUSTER default (day Date, amount UInt64) ENGINE = ReplicatedSummingMergeTree ORDER BY day;
CREATE MATERIALIZED VIEW totals_mv ON CLUSTER default TO totals AS SELECT day, amount FROM events;
