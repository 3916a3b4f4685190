"""Read statements that a server has formatted, as tokens nested by their brackets.

The engine's parser is not used, because it rejects a whole statement that is damaged or has the syntax of another
release. Here such text is only a token that differs. Keywords are in upper case, as servers print them.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from functools import lru_cache
from typing import NamedTuple

from clickhouse_sim.sql.text.lexer import tokens
from replica.api.errors import SqlSyntaxError
from replica.protocol.quoting import literal_bytes

KEYS = ("PARTITION BY", "PRIMARY KEY", "ORDER BY", "SAMPLE BY", "TTL")
"""The clauses on which the replicas of a table agree, in the order in which servers print them."""

_BEFORE_OPERAND = {*".,=+-*/%<>|?:", "DEFAULT", "MATERIALIZED", "ALIAS", "CHECK", "WHERE", "AND", "OR", "NOT", "IN"}


class Term(NamedTuple):
    """A token, or a pair of brackets with all that they enclose, and its position in the statement."""

    text: str
    start: int

    @property
    def end(self) -> int:
        return self.start + len(self.text)


def flat_terms(text: str) -> Iterator[Term]:
    """Yield every token. All text from an unclosed quote on is the last one."""
    end = 0
    try:
        for token in tokens(text):
            yield Term(token[0], token.start())
            end = token.end()
    except SqlSyntaxError:
        rest = text[end:].lstrip()
        yield Term(rest, len(text) - len(rest))


@lru_cache(maxsize=4096)
def terms(text: str) -> tuple[Term, ...]:
    """Return the outermost terms: `f(a, b) + [c]` has four."""
    found, depth, start = [], 0, 0
    for token in flat_terms(text):
        if depth == 0:
            start = token.start
        if token.text in ("(", "["):
            depth += 1
        elif token.text in (")", "]") and depth:
            depth -= 1
        if depth == 0:
            found.append(Term(text[start : token.end], start))
    if depth:
        found.append(Term(text[start:], start))
    return tuple(found)


def words(text: str) -> list[str]:
    """Return every token, with the quotes of names removed."""
    return [unquoted(token.text) if token.text[0] == "`" else token.text for token in flat_terms(text)]


def unquoted(token: str) -> str:
    """Return the value of a string or of a quoted name, and any other text as it is."""
    if len(token) < 2 or token[0] not in "'`" or token[-1] != token[0]:
        return token
    return literal_bytes(token).decode(errors="replace")


def clauses(text: str, *keywords: str) -> dict[str, str]:
    """Return the text after each outermost keyword that occurs, and under "" the text before the first.

    A word is not a keyword where an operand must stand, as in `ORDER BY TTL`.
    """
    outermost = terms(text)
    texts = [term.text for term in outermost]
    found: dict[str, str] = {}
    current, start, first_operand = "", 0, 0
    for position, term in enumerate(outermost):
        if position <= first_operand or texts[position - 1] in _BEFORE_OPERAND:
            continue
        for keyword in keywords:
            expected = keyword.split()
            if texts[position : position + len(expected)] == expected and keyword not in (current, *found):
                found[current] = text[start : term.start].strip()
                first_operand = position + len(expected)
                current, start = keyword, outermost[first_operand - 1].end
                break
    found[current] = text[start:].strip()
    return found


def elements(text: str) -> list[str]:
    """Split a list at its outermost commas."""
    found, start = [], 0
    for term in terms(text):
        if term.text == ",":
            found.append(text[start : term.start].strip())
            start = term.end
    if last := text[start:].strip():
        found.append(last)
    return found


def arguments(text: str) -> list[str]:
    """Return the elements of the first list in parentheses."""
    for term in terms(text):
        if term.text[0] == "(" and term.text[-1] == ")":
            return elements(term.text[1:-1])
    return []


def leading_name(text: str) -> tuple[list[str], str]:
    """Return the components of the dotted name that begins the text, and the text after it."""
    components, end = [], 0
    for position, term in enumerate(terms(text)):
        if position % 2 == 0:
            components.append(unquoted(term.text))
            end = term.end
        elif term.text != ".":
            break
    return components, text[end:].strip()


@lru_cache(maxsize=4096)
def storage_clauses(query: str) -> Mapping[str, str]:
    """Return the clauses of a CREATE. The query of a view is under "AS"."""
    stated = clauses(query, "AS")
    return stated | clauses(stated[""], "ENGINE =", *KEYS, "SETTINGS", "DEFINER =", "SQL SECURITY", "COMMENT")


def engine_of(query: str) -> tuple[str, list[str]]:
    """Return the name and the arguments of the engine of a CREATE."""
    clause = storage_clauses(query).get("ENGINE =", "")
    return clause.partition("(")[0], arguments(clause)


def settings_of(query: str) -> dict[str, str]:
    """Return the SETTINGS of a CREATE or of an engine. The values are SQL literals."""
    assignments = map(leading_name, elements(storage_clauses(query).get("SETTINGS", "")))
    return {".".join(name): rest.removeprefix("=").strip() for name, rest in assignments}
