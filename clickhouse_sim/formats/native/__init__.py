"""The framing of ClickHouse's Native format. The SQL engine writes all values, and reads all but plain ones."""
