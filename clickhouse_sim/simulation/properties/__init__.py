"""Invariants, one per module, derived from znodes and parts.

Some are checked at every coordinator transaction (`followed`), some periodically during faults, and the rest after
quiescence (`at_rest`).
"""
