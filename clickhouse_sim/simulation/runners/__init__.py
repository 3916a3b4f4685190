"""Runs one seed of a plan: `runner.py` executes the workload that `registry.py` lists for it."""
