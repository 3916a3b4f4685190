"""What the inspector needs from a connection to ClickHouse."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Protocol

from clickhouse_sim.inspector.sources.snapshot import Row
from replica.protocol.quoting import string_literal

BAD_ARGUMENTS = 36
UNKNOWN_FUNCTION = 46
UNKNOWN_IDENTIFIER = 47
UNKNOWN_TABLE = 60
READONLY = 164
SETTING_CONSTRAINT_VIOLATION = 452
ACCESS_DENIED = 497
ASYNC_LOAD_WAIT_FAILED = 722
KEEPER_EXCEPTION = 999

Settings = Mapping[str, int]


class QueryFailed(Exception):
    """The server refused a query, or took too long. The message has no credentials."""

    @property
    def code(self) -> int | None:
        """ClickHouse's error code, if the message has one."""
        found = re.search(r"Code: ([0-9]{1,9})\b", str(self))
        return int(found[1]) if found else None


class NoResponse(QueryFailed):
    """The connection failed, so other queries would fail too."""


class Connection(Protocol):
    """`name` is the address without credentials. `responders` collects the servers that answer, until cleared."""

    responders: set[str]

    @property
    def name(self) -> str: ...

    def query(self, select: str, settings: Settings | None = None) -> list[Row]:
        """Run a read-only statement. Raises QueryFailed."""
        ...


def among(column: str, values: Iterable[str]) -> str:
    return f"{column} IN ({', '.join(map(string_literal, sorted(values)))})"
