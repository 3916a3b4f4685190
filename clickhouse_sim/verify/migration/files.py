"""Read one file of SQL as a migration tool does: fill in its variables, and take the statements that it applies."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path

from clickhouse_sim.sql.text.lexer import tokens
from clickhouse_sim.sql.text.script import StatementText, split_script
from clickhouse_sim.sql.text.sections import up_sections, without_down_sections
from clickhouse_sim.verify.options.errors import BadOptions
from clickhouse_sim.verify.reading.inputs import as_usage_error, schema_text

_VARIABLE = re.compile(
    r"\$\{(?P<shell>[A-Za-z_][\w.]*)(?::?-(?P<default>[^{}]*))?\}|\{\{-?\s*\.?(?P<template>[A-Za-z_][\w.]*)\s*-?\}\}"
)
_TEMPLATE_CODE = re.compile(r"\{\{-?\s*(if|else|end|range|with|template)\b|\{%-?\s*(if|for|set|include)\s")
# A variable without a value becomes a name, so that the rest of its file can still be read.
_UNSET = re.compile(r"chsim_unset_(\d+)_")


@dataclass(frozen=True, slots=True)
class FileStatement:
    """`section` counts the up sections or changesets of its file. `unset` are its variables without a value."""

    text: StatementText
    path: Path
    line: int
    section: int
    unset: tuple[str, ...] = ()

    @property
    def location(self) -> str:
        return f"{self.path}:{self.line}"


def read_schema(path: Path | None, variables: Mapping[str, str]) -> str:
    """Return the text of `--schema` for a program. Other text in braces stays, since it may be data."""
    text = without_down_sections(schema_text(path))
    return _VARIABLE.sub(lambda use: variables.get(use["shell"] or use["template"], use[0]), text)


def statements_in(text: str, path: Path, variables: Mapping[str, str]) -> list[FileStatement]:
    """Take the text of a file. Raises BadOptions if a quote or comment is never closed."""
    unset: list[str] = []

    def value(use: re.Match[str]) -> str:
        name = use["shell"] or use["template"]
        given = variables.get(name)
        if use["default"] is not None and (given is None or (not given and ":-" in use[0])):
            return use["default"]
        if given is not None:
            return given
        unset.append(name)
        return f"chsim_unset_{len(unset) - 1}_"

    statements = []
    with as_usage_error(str(path)):
        for number, section in enumerate(up_sections(text)):
            if code := _template_code(section):
                line = section.count("\n", 0, code.start()) + 1
                raise BadOptions(
                    f"{path}:{line} has the template code {code[0].strip()}, and verify fills in only variables. "
                    "Render the files into another folder first, and verify that with --latest N"
                )
            for line, each in _with_lines(_VARIABLE.sub(value, section)):
                words = (token[0] for token in tokens(each.with_data)) if _UNSET.search(each.with_data) else ()
                names = tuple(unset[int(index)] for word in words for index in _UNSET.findall(word))
                statements.append(FileStatement(each, path, line, number, names))
    return statements


def _template_code(script: str) -> re.Match[str] | None:
    """Return the first that is outside comments and strings, where it may be data."""
    if not _TEMPLATE_CODE.search(script):
        return None
    return next(filter(None, (_TEMPLATE_CODE.match(script, token.start()) for token in tokens(script))), None)


def _with_lines(script: str) -> Iterator[tuple[int, StatementText]]:
    line, counted = 1, 0
    for statement in split_script(script):
        line, counted = line + script.count("\n", counted, statement.start), statement.start
        yield line, statement
