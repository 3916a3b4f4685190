CREATE TABLE t (id UInt32) ENGINE = MergeTree ORDER BY id;
INSERT INTO t VALUES (1);
OPTIMIZE TABLE t FINAL SETTINGS optimize_skip_merged_partitions = 1;
OPTIMIZE TABLE t FINAL SETTINGS optimize_skip_merged_partitions = 1, optimize_throw_if_noop = 1;
SELECT _part FROM t;
