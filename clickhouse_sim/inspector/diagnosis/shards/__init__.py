"""Checks of rows on their way between shards."""
