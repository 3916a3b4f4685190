DROP VIEW totals_mv ON CLUSTER default SYNC;
CREATE MATERIALIZED VIEW totals_mv ON CLUSTER default TO totals AS SELECT day, amount FROM events WHERE amount > 0;
