"""Checks of Replicated databases and of the distributed DDL queue."""
