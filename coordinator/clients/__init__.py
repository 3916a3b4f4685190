"""Implementations of `coordinator.api`: over kazoo, and in process."""
