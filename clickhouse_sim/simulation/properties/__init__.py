"""Invariants, one per module, derived from znodes and parts.

Some are checked at every coordinator transaction (`every_step`), some periodically during faults, and the rest after
quiescence (`at_rest`).
"""
