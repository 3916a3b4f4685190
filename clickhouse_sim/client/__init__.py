"""The clients of a replica's Flight endpoint and of ClickHouse's HTTP interface."""
