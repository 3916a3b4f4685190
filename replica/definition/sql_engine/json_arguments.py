"""`parseQueryToJSON` has no node for the arguments of the type JSON, so they pass through a tree inside a name."""

from __future__ import annotations

import re
from functools import lru_cache
from secrets import token_hex

from replica.definition.sql_engine.engine import connect
from replica.protocol.quoting import escape

_TOKEN = re.compile(
    r"""'(?>[^'\\]|\\.)*+'|`(?>[^`\\]|\\.)*+`|"(?>[^"\\]|\\.)*+"|--[^\n]*|/\*.*?\*/|(?P<json>\bJSON\s*\()|[()]""",
    re.DOTALL | re.IGNORECASE,
)
_PREFIX = f"json_{token_hex(16)}_"  # random, so that no text of a client is replaced
_HIDDEN = re.compile(rf"\b{_PREFIX}((?:[0-9a-f]{{2}})+)\b")


def hide_json_arguments(sql: str) -> str:
    """Replace each `JSON(…)` with a type name that encodes its text."""
    pieces, depth, start = [], 0, 0
    for token in _TOKEN.finditer(sql):
        if token["json"] and not depth:
            pieces.append(sql[start : token.start()])
            depth, start = 1, token.start()
        elif depth:
            depth += bool(token["json"] or token[0] == "(") - (token[0] == ")")
            if not depth:
                pieces.append(_PREFIX + sql[start : token.end()].encode("utf-8", "surrogateescape").hex())
                start = token.end()
    return "".join([*pieces, sql[start:]])


def restore_json_arguments(sql: str) -> str:
    """Undo `hide_json_arguments`."""
    return _HIDDEN.sub(lambda name: _type_name(name[1]), sql)


@lru_cache(maxsize=256)
def _type_name(encoded: str) -> str:
    """The guard has not seen this text, so only what the engine accepts as a type comes back."""
    text = escape(bytes.fromhex(encoded).decode("utf-8", "surrogateescape"))
    sql = "SELECT toTypeName(defaultValueOfTypeName({type:String})) SETTINGS print_pretty_type_names = 0"
    with connect() as connection:
        return connection.query(sql, "RawBLOB", {"type": text}).text
