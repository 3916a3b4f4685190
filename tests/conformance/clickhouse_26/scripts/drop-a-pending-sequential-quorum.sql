CREATE TABLE t (id UInt32) ENGINE = ReplicatedMergeTree('/t/DB/t', '{replica}') ORDER BY id SETTINGS max_bytes_to_merge_at_max_space_in_pool = 1;
-- r2
SYSTEM STOP FETCHES t;
INSERT INTO t SETTINGS async_insert = 0, insert_quorum = 2, insert_quorum_parallel = 0, insert_quorum_timeout = 200 VALUES (1);
ALTER TABLE t DROP PARTITION tuple() SETTINGS alter_sync = 2;
-- r2
SYSTEM START FETCHES t;
INSERT INTO t SETTINGS async_insert = 0, insert_quorum = 2, insert_quorum_parallel = 0 VALUES (2);
SELECT name FROM system.zookeeper WHERE path = '/t/DB/t/quorum' ORDER BY name;
