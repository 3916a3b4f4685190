-- Add a second level to the cascade: one row for each user. Safe: the view comes first, and the rows that both it
-- and the backfill deliver do not change a minimum, a maximum or a set. KILL QUERY ends the inserts that began
-- before the view existed.

CREATE TABLE IF NOT EXISTS user_activity ON CLUSTER default
(
    user_id UInt64,
    first_day SimpleAggregateFunction(min, Date),
    last_day SimpleAggregateFunction(max, Date),
    all_countries AggregateFunction(uniqExact, FixedString(2))
)
ENGINE = ReplicatedAggregatingMergeTree ORDER BY user_id;

CREATE MATERIALIZED VIEW IF NOT EXISTS user_activity_mv ON CLUSTER default TO user_activity AS
SELECT user_id, min(day) AS first_day, max(day) AS last_day, uniqExactMergeState(countries) AS all_countries
FROM logins_daily GROUP BY user_id;

KILL QUERY ON CLUSTER default WHERE query_kind = 'Insert' SYNC;

SYSTEM SYNC REPLICA ON CLUSTER default logins_daily;

INSERT INTO user_activity
SELECT user_id, min(day), max(day), uniqExactMergeState(countries) FROM logins_daily GROUP BY user_id;
