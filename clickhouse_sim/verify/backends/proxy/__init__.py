"""The backend of `--against`: a proxy in front of real ClickHouse servers."""
