"""Read a cluster with SQL: the system tables of its servers, and its znodes through system.zookeeper."""
