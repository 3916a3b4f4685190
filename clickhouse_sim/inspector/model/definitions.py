"""Reduce a CREATE statement to the properties that all servers of a table should agree on.

Left out is what may differ on purpose: paths, UUIDs, comments, settings, codecs, and TTL rules that only move or
recompress parts. Snapshots hide most strings, so those are not compared either.
"""

from __future__ import annotations

from collections.abc import Hashable
from functools import lru_cache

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


def columns(query: str) -> dict[str, str]:
    """Return the type and default of each column, in their order."""
    found = properties(query).items()
    return {name.removeprefix("the column "): text for name, text in found if name.startswith("the column ")}


@lru_cache(maxsize=4096)
def signature(query: str) -> Hashable:
    """Return a value that is equal for definitions that agree, also in the order of their columns."""
    return frozenset((name, normalized(text)) for name, text in properties(query).items()), tuple(columns(query))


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
