-- Create "events"
CREATE TABLE events (id UInt64, day Date, amount UInt64) ENGINE = MergeTree ORDER BY id;
