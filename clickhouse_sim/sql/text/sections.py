"""Find the parts of a file that a migration tool applies.

goose, sql-migrate and dbmate keep the statements that undo a migration in the same file, and Liquibase divides a file
into changesets. All mark that with comments, line by line, before they read any SQL.
"""

from __future__ import annotations

import re

_MARK = re.compile(
    r"^[ \t]*--[ \t]*(?:(?:\+goose +|\+migrate +|migrate:)(?P<direction>up|down)\b|changeset +\S[^\n:]*:).*",
    re.IGNORECASE | re.MULTILINE,
)


def up_sections(text: str) -> list[str]:
    """Return each up section or changeset, after as many empty lines as keep its line numbers.

    A section ends its last statement. An up section can follow a down section, and text before any mark is applied.
    """
    sections, start, is_applied = [], 0, True
    for mark in [*_MARK.finditer(text), None]:
        end = mark.start() if mark else len(text)
        if is_applied and text[start:end].strip():
            sections.append("\n" * text.count("\n", 0, start) + text[start:end])
        if mark:
            start, is_applied = mark.end(), (mark["direction"] or "up").lower() == "up"
    return sections


def without_down_sections(text: str) -> str:
    """Return what a migration tool applies as one script."""
    return "\n;".join(up_sections(text))
