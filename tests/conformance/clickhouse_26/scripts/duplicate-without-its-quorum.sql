CREATE TABLE t (id UInt32) ENGINE = ReplicatedMergeTree('/t/DB/t', '{replica}') ORDER BY id SETTINGS max_bytes_to_merge_at_max_space_in_pool = 1;
-- r2
SYSTEM STOP FETCHES t;
INSERT INTO t SETTINGS async_insert = 0 VALUES (1);
INSERT INTO t SETTINGS async_insert = 0, insert_quorum = 2, insert_quorum_timeout = 200 VALUES (1);
INSERT INTO t SETTINGS async_insert = 0, insert_quorum = 2, insert_quorum_timeout = 200 VALUES (2);
INSERT INTO t SETTINGS async_insert = 0 VALUES (2);
INSERT INTO t SETTINGS async_insert = 0, insert_quorum = 2, insert_quorum_parallel = 0, insert_quorum_timeout = 200 VALUES (2);
-- r2
SELECT count() FROM t;
-- r2
SYSTEM START FETCHES t;
