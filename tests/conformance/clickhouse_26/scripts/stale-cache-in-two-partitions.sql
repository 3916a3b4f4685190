CREATE TABLE t (id UInt32, p UInt8) ENGINE = ReplicatedMergeTree('/t/DB/t', '{replica}') PARTITION BY p ORDER BY id;
-- r2
INSERT INTO t SETTINGS async_insert = 0, insert_deduplication_token = 'a' VALUES (1, 0);
INSERT INTO t SETTINGS async_insert = 1, insert_deduplication_token = 'a' VALUES (2, 1), (3, 0);
SELECT sleep(0.3) FORMAT Null;
-- r2
ALTER TABLE t DROP PARTITION 0 SETTINGS alter_sync = 2;
INSERT INTO t SETTINGS async_insert = 1, insert_deduplication_token = 'a' VALUES (2, 1), (3, 0);
SELECT * FROM t ORDER BY ALL;
