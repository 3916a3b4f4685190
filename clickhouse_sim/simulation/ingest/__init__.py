"""Simulations of the identity gateway and the partition log."""
