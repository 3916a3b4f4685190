"""Infer the columns of a table from a file, for `chsim insert --create`."""
