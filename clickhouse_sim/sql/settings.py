"""The settings of an INSERT as `InsertOptions`."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import fields
from enum import StrEnum
from typing import Any

from replica.api.commands import InsertOptions
from replica.api.errors import BadArguments, UnknownSetting
from replica.protocol.quoting import did_you_mean
from replica.quorum.size import quorum_size

# Settings with two names.
_SAME = {"async_insert_busy_timeout_ms": "async_insert_busy_timeout_max_ms"}

INSERT_SETTINGS: Mapping[str, type] = {
    field.name: int if field.default is None else type(field.default)
    for field in fields(InsertOptions)
    if field.name not in ("row_source", "view_settings")
}

_MOST_DIGITS = 18
_DOUBLE = re.compile(r"-?[0-9]{1,9}(\.[0-9]{1,9})?", re.ASCII)
_BOOLEANS = {"1": True, "true": True, "0": False, "false": False}


def insert_options(settings: Mapping[str, str]) -> InsertOptions:
    """The options that the SETTINGS of an INSERT ask for.

    Raises UnknownSetting, which names the nearest one, and BadArguments for a value that does not fit.
    """
    settings = {_SAME.get(name, name): value for name, value in settings.items()}
    kinds = INSERT_SETTINGS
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
