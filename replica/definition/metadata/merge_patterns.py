"""The tables that the patterns of the Merge engine and of `merge()` select (StorageMerge.cpp)."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import pyarrow as pa
import pyarrow.compute as pc

from replica.api.commands import CreateSpecialTable
from replica.api.errors import error_class


def merged_tables(merge: CreateSpecialTable, names: Sequence[tuple[str, str]]) -> list[tuple[str, str]]:
    """Return those of the names that a Merge table reads. Raises as `matching_tables`."""
    return [each for each in matching_tables(merge.arguments, names) if each != merge.name]


def matching_tables(arguments: Mapping[str, str], names: Sequence[tuple[str, str]]) -> list[tuple[str, str]]:
    """`arguments` has the pattern `tables`, and a `database` or the pattern `databases`.

    Raises CANNOT_COMPILE_REGEXP.
    """
    databases = {arguments.get("database")}
    if "databases" in arguments:
        databases = {*_matching(arguments["databases"], [database for database, _ in names])}
    tables = _matching(arguments["tables"], [table for _, table in names])
    return [each for each in names if each[0] in databases and each[1] in tables]


def _matching(pattern: str, texts: list[str]) -> set[str]:
    values = pa.array([*texts, ""])  # Arrow does not check the pattern without a value
    try:
        return set(values.filter(pc.match_substring_regex(values, pattern)).to_pylist())  # RE2, as in ClickHouse
    except pa.ArrowInvalid as problem:
        raise error_class(427, "CANNOT_COMPILE_REGEXP")(f"{problem}. Use the syntax of RE2") from None
