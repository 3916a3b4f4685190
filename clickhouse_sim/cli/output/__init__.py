"""Rendering of results and messages."""
