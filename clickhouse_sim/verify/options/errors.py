"""The errors that end a verification with the exit code 2."""

from __future__ import annotations


class BadOptions(Exception):
    """The schema, a key, a position or the command cannot be used."""


class Refused(BadOptions):
    """The program has tried a connection that verify does not allow. Another run would try it again."""


class BadValue(BadOptions):
    """The message does not name the option; the caller adds it."""
