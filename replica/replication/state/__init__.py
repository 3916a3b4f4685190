"""The in-memory state of a table."""
