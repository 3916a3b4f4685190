"""Checks of each replica, of a table's shared znodes and of the servers' addresses."""
