"""Decide from a stored run whether it is right, wrong or a gap."""
