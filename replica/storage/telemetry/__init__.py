"""Counters and logs behind the system tables."""
