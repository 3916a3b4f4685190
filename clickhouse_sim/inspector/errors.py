"""Errors of the inspector."""


class InvalidSource(Exception):
    """A snapshot file, URL or certificate cannot be used. The message says why."""
