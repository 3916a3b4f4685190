"""Deduplicate events before they are batched into blocks."""
