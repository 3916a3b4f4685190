"""ZooKeeper's wire encoding."""
