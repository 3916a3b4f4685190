CREATE TABLE t (id UInt32) ENGINE = ReplicatedMergeTree('/t/DB/t', '{replica}') ORDER BY id SETTINGS max_bytes_to_merge_at_max_space_in_pool = 1;
INSERT INTO t SETTINGS async_insert = 0, insert_quorum = 2, insert_quorum_parallel = 0 VALUES (1);
INSERT INTO t SETTINGS async_insert = 0 VALUES (2);
SELECT id FROM t SETTINGS select_sequential_consistency = 1;
OPTIMIZE TABLE t FINAL;
SELECT id FROM t SETTINGS select_sequential_consistency = 1;
