"""Choosing and assigning merges."""
