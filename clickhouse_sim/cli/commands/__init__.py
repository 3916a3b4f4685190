"""Declarations of commands and options."""
