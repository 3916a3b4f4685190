"""ClickHouse's part names, log entries and znode formats."""
