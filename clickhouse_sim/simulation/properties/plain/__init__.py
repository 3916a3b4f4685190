"""Invariants of a non-replicated table, one per module, derived from its disk and responses."""
