"""Benchmarks that alternate between the model and a baseline on one machine. Run them with `scripts/bench`."""
