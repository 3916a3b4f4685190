"""Reduce a CREATE statement to the properties that all servers of a table should agree on.

Left out is what does not decide which rows a table has: paths, UUIDs, comments, most settings, codecs, and TTL rules
that only move or recompress parts.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from functools import lru_cache

from clickhouse_sim.access.redaction import HIDDEN
from clickhouse_sim.inspector.sources.system_tables import ASYNC_WINDOW_SETTINGS, WINDOW_SETTINGS
from clickhouse_sim.inspector.sources.targets import stated_target
from clickhouse_sim.inspector.syntax import (
    arguments,
    clauses,
    elements,
    engine_of,
    leading_name,
    storage_clauses,
    terms,
    unquoted,
    words,
)

ROW_SETTINGS = (
    *WINDOW_SETTINGS,
    *ASYNC_WINDOW_SETTINGS,
    "non_replicated_deduplication_window",
    "ttl_only_drop_parts",
    "materialize_ttl_recalculate_only",
    "enable_replacing_merge_with_cleanup_for_min_age_to_force_merge",
)
"""The table settings that decide which rows an insert, a merge or a mutation keeps."""


@lru_cache(maxsize=4096)
def properties(query: str) -> dict[str, str]:
    """Return the text of each property by its name, such as {"the column k": "UInt64", "ORDER BY": "k"}."""
    stated, found = storage_clauses(query), {}
    # The columns of a view follow from its query, or from its target as it was when the view was created.
    if query.startswith("CREATE MATERIALIZED VIEW"):
        if "AS" in stated:
            found["the query"] = _without_comment(stated["AS"])
        if target := stated_target(query):
            found["the target"] = ".".join(target)
        if mode := refresh_mode(query):
            found["the refresh mode"] = mode
    else:
        found.update(map(_element, arguments(stated[""])))
    if "ENGINE =" in stated:
        found["the engine"] = _engine(query)
    found |= {name: stated[name] for name in ("PARTITION BY", "ORDER BY", "SAMPLE BY") if name in stated}
    if "PRIMARY KEY" in stated and normalized(stated["PRIMARY KEY"]) != normalized(stated.get("ORDER BY", "")):
        found["PRIMARY KEY"] = stated["PRIMARY KEY"]
    if rules := [rule for rule in elements(stated.get("TTL", "")) if not _is_storage_rule(rule)]:
        found["TTL"] = ", ".join(rules)
    return found


def refresh_mode(query: str) -> str:
    """Return how a materialized view refreshes its target: APPEND, REPLACE, or "" if it follows the inserts."""
    stated = clauses(storage_clauses(query)[""], "REFRESH", "APPEND")
    if "REFRESH" not in stated:
        return ""
    return "APPEND" if "APPEND" in stated else "REPLACE"


def columns(query: str) -> dict[str, str]:
    """Return the type and default of each column, in their order."""
    found = properties(query).items()
    return {name.removeprefix("the column "): text for name, text in found if name.startswith("the column ")}


def with_tags(query: str, tags: Sequence[str]) -> str:
    """Return a definition in which each hidden string has its tag, so that it equals only the same string."""
    first, *rest = query.split(f"'{HIDDEN}'")
    if len(rest) != len(tags):
        return query
    return first + "".join(f"'{HIDDEN}{tag}'{text}" for tag, text in zip(tags, rest, strict=True))


def without_tags(text: str) -> str:
    return re.sub(rf"'{re.escape(HIDDEN)}\w+'", f"'{HIDDEN}'", text)


@lru_cache(maxsize=4096)
def normalized(text: str) -> tuple[str, ...]:
    """Return the tokens without the backquotes and parentheses that releases print differently."""
    match [term.text for term in terms(text)]:
        case [group] | ["tuple", group] if group[0] == "(":
            text = group[1:-1]
    kept: list[str] = []
    for word in words(text):
        if word == ")" and kept[-1:] == ["("]:
            kept.pop()
        elif word == ")" and (opening := _before_lone_operand(kept)) is not None:
            del kept[opening]
        else:
            kept.append(word)
    return tuple(kept)


def _before_lone_operand(tokens: list[str]) -> int | None:
    """Return the position of the parenthesis if the tokens end like `(db.t.k`."""
    position = len(tokens) - 2
    while position > 0 and tokens[position] == ".":
        position -= 2
    return position if position >= 0 and tokens[position] == "(" else None


def replication(query: str) -> list[str]:
    """Return the path and the replica's name as literals with their macros, or nothing if they are not stated."""
    name, given = engine_of(query)
    is_stated = name.startswith("Replicated") and len(given) >= 2 and given[0].startswith("'")
    return given[:2] if is_stated else []


def _engine(query: str) -> str:
    """Return the non-replicated form. A Distributed table's storage policy is local, and its quotes are optional."""
    name, given = engine_of(query)
    given = given[len(replication(query)) :]
    if name == "Distributed":
        given = [unquoted(argument) for argument in given[:4]]
    return name.removeprefix("Replicated") + (f"({', '.join(given)})" if any(given) else "")


def _element(text: str) -> tuple[str, str]:
    """Return the property for a column, index, projection or constraint."""
    kind, _, rest = text.partition(" ")
    if kind not in ("INDEX", "PROJECTION", "CONSTRAINT"):
        kind, rest = "column", text
    name, rest = leading_name(rest)
    stated = clauses(rest, "COMMENT", "CODEC", "STATISTICS", "TTL", "WITH SETTINGS", "SETTINGS")
    compared = f"{stated['']} TTL {stated['TTL']}" if "TTL" in stated else stated[""]
    return f"the {kind.lower()} {'.'.join(name)}", compared


def _without_comment(select: str) -> str:
    """Older releases print a view's comment after its query."""
    match terms(select):
        case [*_, keyword, comment] if keyword.text == "COMMENT" and comment.text[0] == "'":
            return select[: keyword.start].strip()
    return select


def _is_storage_rule(rule: str) -> bool:
    return len(clauses(rule, "TO DISK", "TO VOLUME", "RECOMPRESS")) > 1
