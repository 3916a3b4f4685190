"""Temporary tables, which belong to a session and never reach a server's catalog."""
