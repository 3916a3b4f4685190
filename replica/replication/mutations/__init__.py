"""Mutations: validating, recording, computing, finishing and removing them."""
