"""SETTINGS clauses: their text, and the settings of an INSERT as `InsertOptions`."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import fields
from enum import StrEnum
from typing import Any

from sqlglot import TokenType

from clickhouse_sim.sql.tokens import Cursor
from replica.api.commands import InsertOptions
from replica.api.errors import BadArguments, SqlSyntaxError, UnknownSetting
from replica.protocol.quoting import did_you_mean
from replica.quorum.insert_quorum import quorum_size

# Settings with two names.
_SAME = {"async_insert_busy_timeout_ms": "async_insert_busy_timeout_max_ms"}

_MOST_DIGITS = 18
_DOUBLE = re.compile(r"-?[0-9]{1,9}(\.[0-9]{1,9})?", re.ASCII)
_BOOLEANS = {"1": True, "true": True, "0": False, "false": False}


def parse_settings(cursor: Cursor) -> dict[str, str]:
    """`name = value, …` as text; strings without their quotes."""
    settings: dict[str, str] = {}
    while True:
        name = cursor.name("the name of a setting")
        cursor.expect(TokenType.EQ, f"= after the setting {name}")
        if name in settings:
            raise SqlSyntaxError(f"setting {name} is given twice")
        settings[name] = _setting_value(cursor, name)
        if not cursor.take(TokenType.COMMA):
            return settings


def _setting_value(cursor: Cursor, name: str) -> str:
    if not cursor.at_end and cursor.tokens[cursor.position].token_type is TokenType.STRING:
        return cursor.string(f"the value of {name}")
    sign = "-" if cursor.take(TokenType.DASH) else ""
    number = cursor.take(TokenType.NUMBER)
    if number is not None:
        return sign + number.text
    words = cursor.words(1)
    if not sign and words in (("TRUE",), ("FALSE",)):
        cursor.position += 1
        return "1" if words == ("TRUE",) else "0"
    raise cursor.error(f"the value of {name}")


def insert_options(settings: Mapping[str, str]) -> InsertOptions:
    """The options that the SETTINGS of an INSERT ask for.

    Raises UnknownSetting, which names the nearest one, and BadArguments for a value that does not fit.
    """
    settings = {_SAME.get(name, name): value for name, value in settings.items()}
    kinds = {field.name: type(field.default) for field in fields(InsertOptions) if field.name != "row_source"}
    kinds["max_partitions_per_insert_block"] = int
    for name in settings:
        if name not in kinds:
            raise UnknownSetting(
                f"unknown INSERT setting {name}.{did_you_mean(name, kinds)} Supported settings: {', '.join(kinds)}."
            )
    values: dict[str, Any] = {name: _typed(name, value, kinds[name]) for name, value in settings.items()}
    options = InsertOptions(**values)
    quorum_size(options.insert_quorum)
    return options


def _typed(name: str, value: str, kind: type) -> str | bool | int | float:
    if kind is bool:
        if value.lower() not in _BOOLEANS:
            raise BadArguments(f"setting {name} must be 0 or 1, not {value!r}")
        return _BOOLEANS[value.lower()]
    if kind is int:
        if not value.isdecimal():
            raise BadArguments(f"setting {name} must be a whole number, not {value!r}")
        if len(value) > _MOST_DIGITS:
            raise BadArguments(f"setting {name} must be a number of at most {_MOST_DIGITS} digits, not {value}")
        return int(value)
    if kind is float:
        if not _DOUBLE.fullmatch(value):
            raise BadArguments(f"setting {name} must be a number like 0.2, not {value!r}")
        return float(value)
    if issubclass(kind, StrEnum):
        if value not in list(kind):
            raise BadArguments(f"setting {name} must be one of {', '.join(kind)}, not {value!r}")
        return kind(value)
    return value
