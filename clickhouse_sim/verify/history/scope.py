"""What the names in a writing statement meant when it ran."""

from __future__ import annotations

import re
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field

from clickhouse_sim.sql.text.lexer import tokens
from clickhouse_sim.sql.text.script import next_statement
from replica.api.errors import SqlSyntaxError

CURRENT_TIME = re.compile(r"\b(?:now(?:InBlock)?(?:64)?|(?:current_|local|UTC_?)timestamp)\b", re.IGNORECASE)
TIME_OR_DATE = re.compile(rf"{CURRENT_TIME.pattern}|\b(?:today|yesterday|curdate|current_date)\b", re.IGNORECASE)
CLOCK_FUNCTION = re.compile(rf"{TIME_OR_DATE.pattern}|\bgenerate(?:UUIDv7|SnowflakeID|ULID)\b", re.IGNORECASE)
VARYING_FUNCTION = re.compile(rf"{CLOCK_FUNCTION.pattern}|(?:rand|generate)\w*", re.IGNORECASE)
_CALL = re.compile(r"\w\s*\(")


@dataclass(frozen=True, slots=True)
class Scope:
    """`definitions` are the CREATE statements of all tables and functions, if the statement may write rows.

    `words_in_values` are the unquoted words in the data of INSERT … VALUES, by the position of their column.
    """

    database: str
    parameters: Mapping[str, str]
    definitions: tuple[str, ...]
    words_in_values: dict[int, set[str]] = field(default_factory=dict)

    def read_values(self, head: str) -> None:
        """`head` is the statement with the beginning of its data."""
        with suppress(SqlSyntaxError):  # `head` may end within a string
            _, start, data_format = next_statement(head)
            if data_format == "VALUES" and (_CALL.search(head, start) or CLOCK_FUNCTION.search(head, start)):
                depth = position = 0
                for word in (token[0] for token in tokens(head, start)):
                    depth += (word in "([{") - (word in ")]}")
                    if depth == 0:
                        position = 0
                    elif depth == 1 and word == ",":
                        position += 1
                    elif word.isidentifier():
                        self.words_in_values.setdefault(position, set()).add(word)
