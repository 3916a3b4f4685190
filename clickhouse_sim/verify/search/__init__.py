"""Decide the cells of one task: run their schedules, and the variants that those runs call for."""
