"""The Replicated database engine: a log of DDL statements that every replica of a database executes in order."""
