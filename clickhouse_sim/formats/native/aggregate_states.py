"""Find where aggregate function states end. Each function has its own encoding, so the SQL engine measures them.

The engine never reports its position in valid data. It is therefore asked to read the states and then a field that is
longer than the rest of the data, and its error says how many bytes were left.
"""

from __future__ import annotations

import re

from clickhouse_sim.formats.native.binary import Reader, varints
from replica.api.errors import ClickHouseError
from replica.definition.sql_engine.engine import connect
from replica.definition.sql_engine.rows import create_table

_TRUNCATED = ("CANNOT_READ_ALL_DATA", "ATTEMPT_TO_READ_AFTER_EOF")
_FIELD_BYTES = 2**24 - 1  # the longest FixedString
_BYTES_LEFT = re.compile(rf"Bytes read: (\d+)\. Bytes expected: {_FIELD_BYTES}\b")
_QUOTED_OR_STATE = re.compile(r"""('(?>[^'\\]|\\.)*+'|`(?>[^`\\]|\\.)*+`)|\bAggregateFunction\((\d+, )?""")


def has_states(type_text: str) -> bool:
    return any(not found[1] for found in _QUOTED_OR_STATE.finditer(type_text))


def without_state_versions(type_text: str) -> str:
    """Return a type as the engine names it in Native data, whose states are in version 0 of their encoding."""
    return _QUOTED_OR_STATE.sub(lambda found: found[1] or "AggregateFunction(", type_text)


def with_state_versions(type_text: str) -> str:
    """Spell out version 0, for a reader that would otherwise assume the latest version of its revision."""
    return _QUOTED_OR_STATE.sub(lambda found: found[1] or f"AggregateFunction({found[2] or '0, '}", type_text)


def skip_states(reader: Reader, arguments: str, count: int) -> None:
    """Skip values of `AggregateFunction(arguments)`. Raises the errors of the engine and the reader."""
    if not count:
        return
    version = "" if arguments[:1].isdigit() else "0, "  # in a table, the default would be the latest
    type_text = f"AggregateFunction({version}{arguments})"
    data, size = b"", None
    while size is None:
        reader.require(len(data) + 1)
        data = reader.peek(len(data) + _FIELD_BYTES - 1)
        size = _size(data, type_text, count)
    reader.skip(size)


def _size(data: bytes, type_text: str, count: int) -> int | None:
    """Return the size of the first `count` states, or None if the data has fewer."""
    try:
        with connect() as connection:
            create_table(connection, "states", f"states Array({type_text}), rest FixedString({_FIELD_BYTES})")
            connection.load("INSERT INTO states", "RowBinary", [varints(count) + data])
    except ClickHouseError as error:
        if error.name not in _TRUNCATED:
            raise
        if left := _BYTES_LEFT.search(error.message):
            return len(data) - int(left[1])
    return None
