"""Prepare SQL text for the engine's parser, which takes one statement without data.

A script is split into statements and inline data, and `{name:Type}` placeholders become literals (ClickHouse:
ReplaceQueryParameterVisitor.cpp).
"""

from __future__ import annotations

import re
import textwrap
from collections.abc import Mapping
from dataclasses import dataclass, field
from itertools import accumulate, pairwise

from clickhouse_sim.access.redaction import without_passwords
from clickhouse_sim.sql.text.lexer import tokens
from replica.api.errors import BadQueryParameter, UnknownQueryParameter
from replica.definition.sql_engine.engine import connect
from replica.definition.sql_engine.syntax import parse, walk
from replica.protocol.quoting import backquote

_BEFORE_DATA = re.compile(r"[ \t\r]*\n?")
_JSON_DATA = re.compile(r'(?>[^";]++|"(?>[^"\\]++|\\.)*+"?)*+', re.DOTALL)
_BEFORE_NAME = ("INTO", "TABLE", ".")
_BEGINNING = 40
_CREATE_VIEW = re.compile(r"CREATE (OR REPLACE )?VIEW ")
_IDENTIFIER_TYPE = re.compile(r":\s*IDENTIFIER\s*\}$")

_SETTING_VALUE = re.compile(
    r"(^SET|\bSETTINGS?)\s+(\w+\s*=\s*('(?>[^'\\]|\\.)*+'|[\w.+-]+)\s*,\s*)*\w+\s*=\s*$", re.I
)


@dataclass(frozen=True, slots=True)
class StatementText:
    """One statement. For INSERT, `sql` ends with VALUES or the format's name, and `data` is what follows."""

    sql: str
    data: str | None = None
    start: int = field(default=0, compare=False)  # its position in the script

    @property
    def with_data(self) -> str:
        """The text that `split_script` reads as this statement again."""
        if self.data is None:
            return self.sql
        separator = " " if self.sql.upper().endswith("VALUES") else "\n"
        return f"{self.sql}{separator}{self.data}"

    @property
    def beginning(self) -> str:
        """The first words, for messages."""
        text = f"{self.sql} {self.data or ''}" if self.sql.upper().endswith("VALUES") else self.sql
        text = without_passwords(text[: 20 * _BEGINNING])
        if " " not in text[:_BEGINNING]:
            return text[:_BEGINNING]
        return textwrap.shorten(text, _BEGINNING, placeholder=" …")


def next_statement(text: str, position: int = 0) -> tuple[str, int, str]:
    """Return the next statement, the position after it, and the format in upper case if data begins there."""
    start = end = depth = 0
    previous, first, takes_data, in_select, names_format = "", "", False, False, False
    for token in tokens(text, position):
        word = token[0].upper()
        if word == ";":
            return text[start:end], token.end(), ""
        if not first:
            start, first, takes_data = token.start(), word, word == "INSERT"
        end = token.end()
        depth += (word == "(") - (word == ")")
        is_keyword = depth == 0 and previous not in _BEFORE_NAME
        if names_format or (takes_data and is_keyword and word == "VALUES" and not in_select):
            skipped = _BEFORE_DATA.match(text, end)
            return text[start:end], skipped.end() if skipped else end, word
        if is_keyword and first == "WITH" and (previous, word) == ("INSERT", "INTO"):
            first, takes_data, in_select = "INSERT", True, False
        if is_keyword and word in ("SELECT", "WITH") and not in_select:
            takes_data, in_select = False, True
        takes_data = takes_data or (first == "INSERT" and (previous, word) == ("INPUT", "("))
        names_format = takes_data and is_keyword and word == "FORMAT"
        previous = word
    return text[start:end], len(text), ""


def is_insert(sql: str) -> bool:
    if sql[:4].upper() != "WITH":
        return sql[:6].upper() == "INSERT"
    return ("INSERT", "INTO") in pairwise(token[0].upper() for token in tokens(sql))


def split_script(text: str) -> list[StatementText]:
    """Return the statements. Values and JSON data end at a semicolon; other data extends to the end of the text."""
    statements, position = [], 0
    while position < len(text):
        start = next((token.start() for token in tokens(text, position)), position)
        sql, position, data_format = next_statement(text, position)
        data = ""
        if data_format:
            end = _end_of_data(text, position, data_format)
            data, position = text[position:end], end
        if sql:
            statements.append(StatementText(sql, None if data.strip() in ("", ";") else data, start))
    return statements


def ends_at_format(text: str, position: int) -> bool:
    """Return whether a semicolon touches the name of the format, given the position from `next_statement`."""
    return text.startswith(";", position) and not text[position - 1].isspace()


def _end_of_data(text: str, position: int, data_format: str) -> int:
    if ends_at_format(text, position):  # the rows come separately, as from standard input
        return position
    if data_format == "VALUES":
        return next((token.start() for token in tokens(text, position) if token[0] == ";"), len(text))
    if "JSON" in data_format and (data := _JSON_DATA.match(text, position)):
        return data.end()
    return len(text)


def substitute(sql: str, parameters: Mapping[str, str]) -> str:
    """Replace the placeholders, except a view's parameters. Raises UnknownQueryParameter and BadQueryParameter."""
    result, position = "", 0
    found = list(tokens(sql)) if "{" in sql else []
    kept = _view_parameters([token[0].upper() for token in found])
    for number, token in enumerate(found):
        if token["parameter"] and number not in kept:
            result += sql[position : token.start()]
            result += _literal(token[0], parameters, is_setting=bool(_SETTING_VALUE.search(result)))
            position = token.end()
    return result + sql[position:]


def _view_parameters(words: list[str]) -> set[int]:
    """Return the positions in the SELECT of a CREATE VIEW, except those of table names, which must be known."""
    if not _CREATE_VIEW.match(" ".join(words[:5])):
        return set()
    depths = accumulate((word == "(") - (word == ")") for word in words)
    start = next((at for at, pair in enumerate(zip(depths, words, strict=True)) if pair == (0, "AS")), len(words))
    return {
        at
        for at in range(start, len(words))
        if not (
            _IDENTIFIER_TYPE.search(words[at])
            and (words[at - 1] in ("FROM", "JOIN", ".") or words[at + 1 : at + 2] == ["."])
        )
    }


def _literal(placeholder: str, parameters: Mapping[str, str], *, is_setting: bool) -> str:
    (node,) = (each for each in walk(parse(f"SELECT {placeholder}")) if each["type"] == "QueryParameter")
    name = node["name"]
    if name not in parameters:
        raise UnknownQueryParameter(f"Substitution {backquote(name)} is not set: pass or SET param_{name}")
    value = {name: parameters[name]}
    if node["param_type"].strip() == "Identifier":
        if not value[name]:
            raise BadQueryParameter(f"The Identifier parameter {name} is empty")
        return backquote(value[name])
    with connect() as connection:
        if is_setting:  # the grammar allows only a plain literal there
            return connection.query(f"SELECT toString({placeholder})", "Values", value).text[1:-1]
        select = connection.query(f"EXPLAIN SYNTAX oneline = 1 SELECT {placeholder}", "RawBLOB", value).text
    return f" {select.removeprefix('SELECT ').removesuffix(' FROM system.one')} "
