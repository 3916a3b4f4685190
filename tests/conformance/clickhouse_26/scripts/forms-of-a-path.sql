-- A table's path may end with a slash, and name the default coordinator.
CREATE TABLE slash (id UInt64) ENGINE = ReplicatedMergeTree('/forms/{database}/slash/', '{replica}') ORDER BY id;
CREATE TABLE named (id UInt64) ENGINE = ReplicatedMergeTree('default:/forms/{database}/named', '{replica}') ORDER BY id;
INSERT INTO slash VALUES (1);
INSERT INTO named VALUES (2);
SELECT table, zookeeper_path, replica_path FROM system.replicas WHERE database = currentDatabase() ORDER BY table;
SELECT splitByString(' ORDER', engine_full)[1] FROM system.tables WHERE database = currentDatabase() ORDER BY name;
CREATE TABLE again (id UInt64) ENGINE = ReplicatedMergeTree('/forms/{database}/slash', '{replica}') ORDER BY id;
