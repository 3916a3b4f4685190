CREATE TABLE t (id UInt32, v UInt32, d DateTime, s String) ENGINE = ReplicatedMergeTree('/t/DB/t', '{replica}') PARTITION BY id % 2 ORDER BY id SETTINGS max_bytes_to_merge_at_max_space_in_pool = 1;
INSERT INTO t (id,v) VALUES (1,1),(2,2);
ALTER TABLE t UPDATE d = now(), v = toYear(now()) + rand() * 0 WHERE d < today() SETTINGS mutations_execute_nondeterministic_on_initiator = 1, mutations_sync = 2;
ALTER TABLE t UPDATE d = now() - INTERVAL 1 DAY, v = toYear(now()), s = concat(toString(now64(3,'UTC')), currentDatabase()) WHERE d < today() SETTINGS mutations_execute_nondeterministic_on_initiator = 1, mutations_sync = 2;
ALTER TABLE t UPDATE v = (SELECT max(id) FROM t), s = toString((SELECT groupArray(id) FROM t)) WHERE id = (SELECT 1) SETTINGS mutations_execute_subqueries_on_initiator = 1, mutations_sync = 2;
ALTER TABLE t DELETE WHERE id IN (SELECT 1) SETTINGS mutations_execute_subqueries_on_initiator = 1, mutations_sync = 2;
DELETE FROM t WHERE d > now() SETTINGS mutations_execute_nondeterministic_on_initiator = 1;
SELECT id, v, d > now() - 100000 FROM t ORDER BY id;
