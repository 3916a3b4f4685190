"""Read CSV, JSON lines, Parquet and Arrow into typed blocks of a given number of rows."""
