CREATE TABLE t (id UInt32) ENGINE = ReplicatedMergeTree('/t/DB/t', '{replica}') ORDER BY id;
CREATE TABLE memory (id UInt32) ENGINE = Memory;
CREATE TABLE distributed AS t ENGINE = Distributed(default, DB, t);
CREATE VIEW plain AS SELECT * FROM t;
SYSTEM SYNC REPLICA memory;
SYSTEM RESTART REPLICA memory;
SYSTEM RESTORE REPLICA memory;
SYSTEM SYNC REPLICA distributed;
SYSTEM SYNC REPLICA plain;
