"""Scripted simulations in plain text, without random choices."""
