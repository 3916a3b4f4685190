"""Parse a table name given on the command line, without starting the SQL engine."""

from __future__ import annotations

import re

from replica.protocol.quoting import unescape

_NAME = r"""\s*([^\W\d][\w$]*|\$[\w$]+|`(?:[^`\\]|\\.|``)+`|"(?:[^"\\]|\\.|"")+")\s*"""
_TABLE = re.compile(rf"(?:{_NAME}\.)?{_NAME}", re.DOTALL)


def parse_table_name(text: str, database: str = "default") -> tuple[str, str]:
    """Return the database and table of `[database.]table`, quoted or not. Any other text is a table in `database`."""
    found = _TABLE.fullmatch(text)
    return (_unquoted(found[1]) if found[1] else database, _unquoted(found[2])) if found else (database, text)


def _unquoted(name: str) -> str:
    quote = name[0]
    return unescape(name[1:-1].replace(2 * quote, quote)) if quote in '`"' else name
