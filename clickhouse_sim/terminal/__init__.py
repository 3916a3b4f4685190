"""Signals and standard streams."""
