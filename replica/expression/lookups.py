"""Defaults that read a dictionary or a Join table.

Only an INSERT computes them, on the server that receives it, and the part stores the result. Replicas therefore agree
even if their dictionaries differ. Any statement that would compute one later is refused.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import lru_cache

import pyarrow as pa

from replica.api.errors import NotImplementedInModel
from replica.expression.settings import Settings
from replica.schema.table import TableSchema
from replica.sql_engine.guard import is_lookup
from replica.sql_engine.syntax import Node, children, parse_expressions, string_of, to_sql, walk

BLOCK = "__block"
"""The table from which an expression reads its columns."""

Lookups = Callable[[str, pa.Table, TableSchema, TableSchema, Settings], pa.Table]
"""Runs a SELECT over the rows and schema of `BLOCK`, with dictionaries. The second schema is that of the result."""

_Name = tuple[str, str]
_MAY_LOOK_UP = re.compile(r"(?i)\b(dict|joinGet)\w*\(")


def looked_up(schema: TableSchema) -> list[_Name]:
    """Return the dictionaries and Join tables that the defaults read."""
    return sorted({name for column in schema.columns for name in looked_up_by(column.default or "")})


def looked_up_by(expression: str) -> tuple[_Name, ...]:
    """Raises NotImplementedInModel for a name that is computed or lacks its database."""
    return _names(expression) if _MAY_LOOK_UP.search(expression) else ()


@lru_cache(maxsize=1024)
def _names(expression: str) -> tuple[_Name, ...]:
    return tuple(_name(call) for call in walk(parse_expressions(expression)[0]) if is_lookup(call))


def _name(call: Node) -> _Name:
    texts = [
        each["name"] if each["type"] == "Identifier" else string_of(each) for each in children(call, "arguments")
    ]
    database, _, table = (next(iter(texts), None) or "").partition(".")
    if not table:
        raise NotImplementedInModel(f"{to_sql(call)} is not supported here: write its table as 'database.name'")
    return database, table


def not_at_insert(expression: str) -> NotImplementedInModel:
    return NotImplementedInModel(
        f"{expression} is supported only in an INSERT into a permanent table: copy the rows with INSERT … SELECT"
    )
