"""Insert deduplication, based on ClickHouse 26.9's unified hash."""
