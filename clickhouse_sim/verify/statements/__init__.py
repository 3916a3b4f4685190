"""Find out what a statement does, with ClickHouse's own parser."""
