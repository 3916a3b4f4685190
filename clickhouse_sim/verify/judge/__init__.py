"""Decide from the record of a run whether it is right, wrong or a gap, and find the cause."""
