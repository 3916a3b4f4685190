"""Reduce a CREATE statement to the properties that all servers of a table should agree on.

Left out is what may differ on purpose: paths, UUIDs, comments, settings, codecs, and TTL rules that only move or
recompress parts. Snapshots hide most strings, so those are not compared either.
"""

from __future__ import annotations

import re
from collections.abc import Hashable
from functools import lru_cache

from clickhouse_sim.inspector.sources.targets import NAME, STRING

_TOKEN = re.compile(rf"{NAME}|.", re.DOTALL)
_NOISE = re.compile(rf" (?:COMMENT|UUID|TO INNER UUID) {STRING}| (?:CODEC|STATISTICS)\((?:[^()]|\([^()]*\))*\)")
_CLAUSES = " (ENGINE|PARTITION BY|PRIMARY KEY|ORDER BY|SAMPLE BY|TTL|SETTINGS|DEFINER|SQL SECURITY) (?:= )?"
_ELEMENT = re.compile(rf"\s*(?:(INDEX|PROJECTION|CONSTRAINT) )?({NAME}(?:\.{NAME})*) (.*)", re.DOTALL)
_STORAGE_RULE = re.compile(" TO DISK | TO VOLUME | RECOMPRESS")


@lru_cache(maxsize=4096)
def properties(query: str) -> dict[str, str]:
    """Return the text of each property by its name, such as {"the column k": "UInt64", "ORDER BY": "k"}."""
    query, found = _NOISE.sub("", query), {}
    is_view = query.startswith("CREATE MATERIALIZED VIEW")
    if is_view and (select := re.search(" AS ", _outline(query))):
        query, found["the query"] = query[: select.start()], query[select.end() :]
    head, *clauses = _split(query, _CLAUSES)
    # The columns of a view follow from its query, or from its target as it was when the view was created.
    if not is_view:
        for element in filter(None, map(_ELEMENT.fullmatch, arguments(head))):
            kind, name, text = element.groups("column")
            found[f"the {kind.lower()} {name.replace('`', '')}"] = _split(text, " SETTINGS ")[0].strip()
    elif target := re.search(rf" TO ({NAME}\.{NAME})", head):
        found["the target"] = target[1]
    stated = dict(zip(clauses[::2], clauses[1::2], strict=True))
    if engine := stated.get("ENGINE"):
        found["the engine"] = _engine(engine)
    found |= {name: stated[name] for name in ("PARTITION BY", "ORDER BY", "SAMPLE BY") if name in stated}
    if "PRIMARY KEY" in stated and normalized(stated["PRIMARY KEY"]) != normalized(stated.get("ORDER BY", "")):
        found["PRIMARY KEY"] = stated["PRIMARY KEY"]
    if rules := [rule for rule in _split(stated.get("TTL", ""), ", ") if rule and not _STORAGE_RULE.search(rule)]:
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


def normalized(text: str) -> str:
    """Remove the spaces, backquotes and parentheses that releases print differently."""
    text = re.sub(r"(?<!\w)\(([\w`.]+)\)", r"\1", text.strip())
    if re.fullmatch(r"(tuple)?\(_*\)", _outline(text)):
        text = text.partition("(")[2][:-1]
    return "".join(token.strip("`") for token in _TOKEN.findall(text) if not token.isspace()).replace("()", "")


def _engine(clause: str) -> str:
    """Return the non-replicated form. A Distributed table's storage policy is local, and its quotes are optional."""
    name, given = clause.partition("(")[0], arguments(clause)
    if name.startswith("Replicated") and given and given[0].startswith("'"):
        given = given[2:]
    elif name == "Distributed":
        given = [argument.strip("'`") for argument in given[:4]]
    return name.removeprefix("Replicated") + (f"({', '.join(given)})" if any(given) else "")


def arguments(text: str) -> list[str]:
    """Return the elements of the first list in parentheses."""
    found = re.search(r"\(_*\)", _outline(text))
    return _split(text[found.start() + 1 : found.end() - 1], ", ") if found else []


def _split(text: str, pattern: str) -> list[str]:
    """As `re.split`, but not within quotes or parentheses."""
    pieces = []
    start = 0
    for separator in re.finditer(pattern, _outline(text)):
        pieces += [text[start : separator.start()], *separator.groups()]
        start = separator.end()
    return [*pieces, text[start:]]


def _outline(text: str) -> str:
    """Replace each character within quotes or parentheses by an underscore: `f(a, b), c` gives `f(____), c`."""
    pieces, depth = [], 0
    for token in _TOKEN.findall(text):
        depth -= token == ")"
        pieces.append("_" * len(token) if depth or token[0] in "'`" else token)
        depth += token == "("
    return "".join(pieces)
