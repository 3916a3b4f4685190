"""The framing of ClickHouse's Native format. The SQL engine reads and writes the values."""
