"""Ports for time, randomness, disk and network, with their small adapters."""
