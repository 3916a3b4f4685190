"""Render a report for a terminal, a browser or a CI system."""
