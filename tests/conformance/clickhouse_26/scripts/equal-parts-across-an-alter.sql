-- settled, 2 replicas
CREATE TABLE t (id UInt32) ENGINE = ReplicatedMergeTree('/t/DB/t', '{replica}') ORDER BY id SETTINGS max_bytes_to_merge_at_max_space_in_pool = 1;
INSERT INTO t VALUES (1);
ALTER TABLE t ADD CONSTRAINT small CHECK id < 3;
INSERT INTO t SETTINGS deduplicate_insert = 'disable' VALUES (1);
ALTER TABLE t DETACH PARTITION tuple();
ALTER TABLE t ATTACH PARTITION tuple();
