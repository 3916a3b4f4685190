"""Paths, ACLs and other definitions without dependencies."""
