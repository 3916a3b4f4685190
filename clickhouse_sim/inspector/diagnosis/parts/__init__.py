"""Checks of active and detached parts."""
