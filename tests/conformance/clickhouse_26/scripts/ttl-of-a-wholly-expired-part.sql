-- Once the latest recorded time of a part has passed, even its rows with a time of 0 or a new time expire.
CREATE TABLE DB.t (p UInt8, k UInt8, e DateTime) ENGINE = MergeTree PARTITION BY p ORDER BY k TTL e
SETTINGS max_bytes_to_merge_at_max_space_in_pool = 0;
INSERT INTO DB.t SETTINGS async_insert = 0 VALUES (1, 1, 0), (1, 2, '2001-01-01 00:00:00'), (2, 1, 0), (2, 2, '2001-01-01 00:00:00');
INSERT INTO DB.t SETTINGS async_insert = 0 VALUES (2, 3, 0), (3, 1, 0), (3, 2, '2001-01-01 00:00:00'), (3, 3, '2101-01-01 00:00:00');
OPTIMIZE TABLE DB.t FINAL;
SELECT p, k FROM DB.t ORDER BY ALL;
INSERT INTO DB.t SETTINGS async_insert = 0 VALUES (4, 1, '2001-01-01 00:00:00');
ALTER TABLE DB.t MODIFY TTL e + INTERVAL 100 YEAR SETTINGS mutations_sync = 1;
SELECT p, k FROM DB.t ORDER BY ALL;
CREATE TABLE DB.compact (k UInt8, e DateTime, v UInt8 TTL e) ENGINE = MergeTree ORDER BY k
SETTINGS max_bytes_to_merge_at_max_space_in_pool = 0;
CREATE TABLE DB.wide (k UInt8, e DateTime, v UInt8 TTL e) ENGINE = MergeTree ORDER BY k
SETTINGS max_bytes_to_merge_at_max_space_in_pool = 0, min_bytes_for_wide_part = 0;
INSERT INTO DB.compact SETTINGS async_insert = 0 VALUES (1, 0, 5), (2, '2001-01-01 00:00:00', 5);
INSERT INTO DB.wide SETTINGS async_insert = 0 VALUES (1, 0, 5), (2, '2001-01-01 00:00:00', 5);
OPTIMIZE TABLE DB.compact FINAL;
OPTIMIZE TABLE DB.wide FINAL;
SELECT k, v FROM DB.compact ORDER BY k;
SELECT k, v FROM DB.wide ORDER BY k;
