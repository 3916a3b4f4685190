"""Statements about the tables of a Replicated database."""
