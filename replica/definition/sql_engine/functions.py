"""The engine's built-in functions. Listing them takes about a tenth of its start, so a process does it once."""

from __future__ import annotations

import threading
from dataclasses import dataclass
from functools import cache

from coordinator.primitives.brief import before_waiting
from replica.definition.sql_engine.engine import connect

_LISTING = threading.Lock()


@dataclass(frozen=True, slots=True)
class BuiltInFunction:
    name: str
    is_aggregate: bool
    is_case_insensitive: bool
    is_deterministic: bool


@cache
def built_in_functions() -> tuple[BuiltInFunction, ...]:
    before_waiting()
    with _LISTING:  # the replicas of one process need the list at the same time
        return _listed()


@cache
def _listed() -> tuple[BuiltInFunction, ...]:
    sql = "SELECT name, is_aggregate, case_insensitive, ifNull(deterministic, 0) FROM system.functions"
    with connect() as connection:
        rows = [line.split("\t") for line in connection.query(sql).text.splitlines()]
    return tuple(BuiltInFunction(name, *(flag == "1" for flag in flags)) for name, *flags in rows)
