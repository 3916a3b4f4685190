"""ClickHouse's embedded engine (chdb) in a confined child process: it parses, evaluates and converts formats."""
