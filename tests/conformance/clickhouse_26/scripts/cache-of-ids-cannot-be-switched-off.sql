CREATE TABLE t (id UInt32) ENGINE = ReplicatedMergeTree('/t/DB/t', '{replica}') ORDER BY id;
INSERT INTO t SETTINGS async_insert = 1 VALUES (1);
-- r2
SYSTEM RESTART REPLICA t;
SELECT sleep(0.3) FORMAT Null;
TRUNCATE TABLE t SETTINGS alter_sync = 2;
-- r2
ALTER TABLE t MODIFY SETTING use_async_block_ids_cache = 0;
-- r2
INSERT INTO t SETTINGS async_insert = 1 VALUES (1);
-- r2
SELECT * FROM t;
