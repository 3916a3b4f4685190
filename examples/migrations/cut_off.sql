-- Safe: the view counts from February on, and REPLACE PARTITION fills January however often it runs.
-- Apply it before the cut-off, when it creates the view and then fails, and again afterwards.
-- No row of February may exist before the view. That of schema.sql is only a pattern for the live writer.
CREATE TABLE IF NOT EXISTS counts ON CLUSTER default (day Date, events UInt64)
ENGINE = ReplicatedSummingMergeTree PARTITION BY toYYYYMM(day) ORDER BY day;
CREATE MATERIALIZED VIEW IF NOT EXISTS counts_mv ON CLUSTER default TO counts
AS SELECT day, count() AS events FROM events WHERE day >= '2024-02-01' GROUP BY day;
SELECT throwIf(now() < '2024-02-01 00:00:00' OR count() > 0, 'Apply this again once the inserts of January have ended')
FROM clusterAllReplicas(default, system.processes)
WHERE query_kind = 'Insert' AND now() - ceil(elapsed) < '2024-02-01 00:00:00';
CREATE OR REPLACE TABLE counts_stage ON CLUSTER default (day Date, events UInt64)
ENGINE = ReplicatedSummingMergeTree PARTITION BY toYYYYMM(day) ORDER BY day;
SYSTEM SYNC REPLICA ON CLUSTER default events;
INSERT INTO counts_stage SELECT day, count() FROM events WHERE day < '2024-02-01' GROUP BY day;
ALTER TABLE counts REPLACE PARTITION 202401 FROM counts_stage;
DROP TABLE counts_stage ON CLUSTER default SYNC;
