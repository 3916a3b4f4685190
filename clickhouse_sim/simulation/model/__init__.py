"""Definitions shared by workloads and invariants."""
