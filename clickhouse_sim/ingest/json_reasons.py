"""User-facing descriptions of JSON parse errors."""

from __future__ import annotations

import json

_TOO_MANY_DIGITS = "Exceeds the limit"
"""The start of Python's error message for an integer with too many digits."""


def why_no_json(problem: ValueError | RecursionError) -> str:
    """Describe an error raised by `json.loads`."""
    if isinstance(problem, RecursionError):
        return "it is nested too deeply"
    if isinstance(problem, UnicodeDecodeError):
        return f"it is not valid UTF-8 (byte {problem.start + 1})"
    if isinstance(problem, json.JSONDecodeError):
        line = f"line {problem.lineno}, " if problem.lineno > 1 else ""
        return f"{problem.msg} ({line}column {problem.colno})"
    if str(problem).startswith(_TOO_MANY_DIGITS):
        return "it has a number of more than 4,300 digits"
    return str(problem)
