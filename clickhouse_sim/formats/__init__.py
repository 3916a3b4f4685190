"""Read files and the data of INSERT statements into typed blocks. The SQL engine parses the values."""
