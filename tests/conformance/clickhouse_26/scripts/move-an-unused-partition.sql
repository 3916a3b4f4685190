-- settled, 2 replicas
CREATE TABLE t (id UInt32) ENGINE = ReplicatedMergeTree('/t/DB/t', '{replica}') PARTITION BY id ORDER BY id;
CREATE TABLE u (id UInt32) ENGINE = ReplicatedMergeTree('/t/DB/u', '{replica}') PARTITION BY id ORDER BY id;
ALTER TABLE t MOVE PARTITION 1 TO TABLE u;
INSERT INTO t VALUES (1);
