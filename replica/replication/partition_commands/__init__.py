"""Statements about whole partitions and parts: what the server that is asked does, and writes for the others."""
