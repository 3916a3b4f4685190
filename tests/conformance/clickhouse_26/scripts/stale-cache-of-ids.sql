CREATE TABLE other_drops (id UInt32) ENGINE = ReplicatedMergeTree('/t/DB/other_drops', '{replica}') ORDER BY id;
-- r1
INSERT INTO other_drops SETTINGS async_insert = 1 VALUES (1);
-- r1
INSERT INTO other_drops SETTINGS async_insert = 1 VALUES (2);
-- r2
INSERT INTO other_drops SETTINGS async_insert = 1 VALUES (1);
SELECT sleep(0.3) FORMAT Null;
-- r1
TRUNCATE TABLE other_drops SETTINGS alter_sync = 2;
SELECT sleep(0.3) FORMAT Null;
-- r2
INSERT INTO other_drops SETTINGS async_insert = 1 VALUES (1);
SELECT sleep(0.3) FORMAT Null;
-- r2
INSERT INTO other_drops SETTINGS async_insert = 1 VALUES (2);
SELECT sleep(0.3) FORMAT Null;
-- r2
INSERT INTO other_drops SETTINGS async_insert = 1 VALUES (1);
-- r2
SYSTEM SYNC REPLICA other_drops;
-- r2
SELECT 'other_drops', groupArraySorted(9)(id) FROM other_drops;
CREATE TABLE own_truncate (id UInt32) ENGINE = ReplicatedMergeTree('/t/DB/own_truncate', '{replica}') ORDER BY id;
-- r1
INSERT INTO own_truncate SETTINGS async_insert = 1 VALUES (1);
-- r1
INSERT INTO own_truncate SETTINGS async_insert = 1 VALUES (2);
-- r2
INSERT INTO own_truncate SETTINGS async_insert = 1 VALUES (1);
SELECT sleep(0.3) FORMAT Null;
-- r2
TRUNCATE TABLE own_truncate SETTINGS alter_sync = 2;
SELECT sleep(0.3) FORMAT Null;
-- r2
INSERT INTO own_truncate SETTINGS async_insert = 1 VALUES (2);
-- r2
SYSTEM SYNC REPLICA own_truncate;
-- r2
SELECT 'own_truncate', groupArraySorted(9)(id) FROM own_truncate;
CREATE TABLE own_drop (id UInt32) ENGINE = ReplicatedMergeTree('/t/DB/own_drop', '{replica}') ORDER BY id;
-- r1
INSERT INTO own_drop SETTINGS async_insert = 1 VALUES (1);
-- r1
INSERT INTO own_drop SETTINGS async_insert = 1 VALUES (2);
-- r2
INSERT INTO own_drop SETTINGS async_insert = 1 VALUES (1);
SELECT sleep(0.3) FORMAT Null;
-- r2
ALTER TABLE own_drop DROP PARTITION tuple() SETTINGS alter_sync = 2;
SELECT sleep(0.3) FORMAT Null;
-- r2
INSERT INTO own_drop SETTINGS async_insert = 1 VALUES (2);
-- r2
SYSTEM SYNC REPLICA own_drop;
-- r2
SELECT 'own_drop', groupArraySorted(9)(id) FROM own_drop;
CREATE TABLE own_drop_part (id UInt32) ENGINE = ReplicatedMergeTree('/t/DB/own_drop_part', '{replica}') ORDER BY id;
-- r1
INSERT INTO own_drop_part SETTINGS async_insert = 1 VALUES (1);
-- r1
INSERT INTO own_drop_part SETTINGS async_insert = 1 VALUES (2);
-- r2
INSERT INTO own_drop_part SETTINGS async_insert = 1 VALUES (1);
SELECT sleep(0.3) FORMAT Null;
-- r2
ALTER TABLE own_drop_part DROP PART 'all_1_1_0' SETTINGS alter_sync = 2;
SELECT sleep(0.3) FORMAT Null;
-- r2
INSERT INTO own_drop_part SETTINGS async_insert = 1 VALUES (2);
-- r2
SYSTEM SYNC REPLICA own_drop_part;
-- r2
SELECT 'own_drop_part', groupArraySorted(9)(id) FROM own_drop_part;
CREATE TABLE sync_insert (id UInt32) ENGINE = ReplicatedMergeTree('/t/DB/sync_insert', '{replica}') ORDER BY id;
-- r1
INSERT INTO sync_insert SETTINGS async_insert = 1 VALUES (1);
-- r1
INSERT INTO sync_insert SETTINGS async_insert = 1 VALUES (2);
-- r2
INSERT INTO sync_insert SETTINGS async_insert = 1 VALUES (1);
SELECT sleep(0.3) FORMAT Null;
-- r1
TRUNCATE TABLE sync_insert SETTINGS alter_sync = 2;
SELECT sleep(0.3) FORMAT Null;
-- r2
INSERT INTO sync_insert SETTINGS async_insert = 0 VALUES (2);
-- r2
SYSTEM SYNC REPLICA sync_insert;
-- r2
SELECT 'sync_insert', groupArraySorted(9)(id) FROM sync_insert;
CREATE TABLE no_conflict (id UInt32) ENGINE = ReplicatedMergeTree('/t/DB/no_conflict', '{replica}') ORDER BY id;
-- r1
INSERT INTO no_conflict SETTINGS async_insert = 1 VALUES (1);
-- r2
INSERT INTO no_conflict SETTINGS async_insert = 1 VALUES (2);
SELECT sleep(0.3) FORMAT Null;
-- r1
TRUNCATE TABLE no_conflict SETTINGS alter_sync = 2;
SELECT sleep(0.3) FORMAT Null;
-- r2
INSERT INTO no_conflict SETTINGS async_insert = 1 VALUES (2);
-- r2
SYSTEM SYNC REPLICA no_conflict;
-- r2
SELECT 'no_conflict', groupArraySorted(9)(id) FROM no_conflict;
CREATE TABLE restart (id UInt32) ENGINE = ReplicatedMergeTree('/t/DB/restart', '{replica}') ORDER BY id;
-- r1
INSERT INTO restart SETTINGS async_insert = 1 VALUES (1);
-- r2
SYSTEM RESTART REPLICA restart;
SELECT sleep(0.3) FORMAT Null;
-- r1
TRUNCATE TABLE restart SETTINGS alter_sync = 2;
SELECT sleep(0.3) FORMAT Null;
-- r2
INSERT INTO restart SETTINGS async_insert = 1 VALUES (1);
-- r2
SYSTEM SYNC REPLICA restart;
-- r2
SELECT 'restart', groupArraySorted(9)(id) FROM restart;
CREATE TABLE new_row_between (id UInt32) ENGINE = ReplicatedMergeTree('/t/DB/new_row_between', '{replica}') ORDER BY id;
-- r1
INSERT INTO new_row_between SETTINGS async_insert = 1 VALUES (1);
-- r1
INSERT INTO new_row_between SETTINGS async_insert = 1 VALUES (2);
-- r2
INSERT INTO new_row_between SETTINGS async_insert = 1 VALUES (1);
SELECT sleep(0.3) FORMAT Null;
-- r1
TRUNCATE TABLE new_row_between SETTINGS alter_sync = 2;
SELECT sleep(0.3) FORMAT Null;
-- r2
INSERT INTO new_row_between SETTINGS async_insert = 1 VALUES (7);
SELECT sleep(0.3) FORMAT Null;
-- r2
INSERT INTO new_row_between SETTINGS async_insert = 1 VALUES (2);
-- r2
SYSTEM SYNC REPLICA new_row_between;
-- r2
SELECT 'new_row_between', groupArraySorted(9)(id) FROM new_row_between;
CREATE TABLE src (id UInt32) ENGINE = ReplicatedMergeTree('/t/DB/src', '{replica}') ORDER BY id;
-- r2
INSERT INTO src SETTINGS async_insert = 0 VALUES (9);

CREATE TABLE own_replace (id UInt32) ENGINE = ReplicatedMergeTree('/t/DB/own_replace', '{replica}') ORDER BY id;
-- r1
INSERT INTO own_replace SETTINGS async_insert = 1 VALUES (1);
-- r1
INSERT INTO own_replace SETTINGS async_insert = 1 VALUES (2);
-- r2
INSERT INTO own_replace SETTINGS async_insert = 1 VALUES (1);
SELECT sleep(0.3) FORMAT Null;
-- r2
ALTER TABLE own_replace REPLACE PARTITION tuple() FROM src SETTINGS alter_sync = 2;
SELECT sleep(0.3) FORMAT Null;
-- r2
INSERT INTO own_replace SETTINGS async_insert = 1 VALUES (2);
-- r2
SYSTEM SYNC REPLICA own_replace;
-- r2
SELECT 'own_replace', groupArraySorted(9)(id) FROM own_replace;
CREATE TABLE own_move (id UInt32) ENGINE = ReplicatedMergeTree('/t/DB/own_move', '{replica}') ORDER BY id;
-- r1
INSERT INTO own_move SETTINGS async_insert = 1 VALUES (1);
-- r1
INSERT INTO own_move SETTINGS async_insert = 1 VALUES (2);
-- r2
INSERT INTO own_move SETTINGS async_insert = 1 VALUES (1);
SELECT sleep(0.3) FORMAT Null;
-- r2
ALTER TABLE own_move MOVE PARTITION tuple() TO TABLE src SETTINGS alter_sync = 2;
SELECT sleep(0.3) FORMAT Null;
-- r2
INSERT INTO own_move SETTINGS async_insert = 1 VALUES (2);
-- r2
SYSTEM SYNC REPLICA own_move;
-- r2
SELECT 'own_move', groupArraySorted(9)(id) FROM own_move;
