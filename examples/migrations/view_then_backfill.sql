-- Safe if the writers retry: each row passes through the view or precedes the backfill, and the target absorbs those
-- that do both. An insert that began before the view would do neither, so KILL QUERY ends those.
CREATE TABLE IF NOT EXISTS large_events ON CLUSTER default (id UInt64, day Date, amount UInt64)
ENGINE = ReplicatedReplacingMergeTree ORDER BY id;
CREATE MATERIALIZED VIEW IF NOT EXISTS large_events_mv ON CLUSTER default TO large_events
AS SELECT * FROM events WHERE amount >= 10;
KILL QUERY ON CLUSTER default WHERE query_kind = 'Insert' AND query ILIKE '%events%' SYNC;
SYSTEM SYNC REPLICA ON CLUSTER default events;
INSERT INTO large_events SELECT * FROM events WHERE amount >= 10;
