CREATE TABLE s (id UInt64) ENGINE = MergeTree ORDER BY id SETTINGS max_bytes_to_merge_at_max_space_in_pool = 1;
CREATE TABLE e (id UInt64) ENGINE = ReplicatedMergeTree('/t/DB/e', '{replica}') ORDER BY id SETTINGS max_bytes_to_merge_at_max_space_in_pool = 1;
INSERT INTO s SETTINGS async_insert = 0 VALUES (0), (1);
INSERT INTO s SETTINGS async_insert = 0 VALUES (2), (3);
INSERT INTO s SETTINGS async_insert = 0 VALUES (4), (5);
INSERT INTO e SETTINGS async_insert = 0, insert_deduplication_token = 'a' SELECT id FROM s ORDER BY ALL;
OPTIMIZE TABLE s FINAL;
INSERT INTO e SETTINGS async_insert = 0, insert_deduplication_token = 'a' SELECT id FROM s ORDER BY ALL;
SELECT name, value FROM system.zookeeper WHERE path = '/t/DB/e/deduplication_hashes' ORDER BY value;
