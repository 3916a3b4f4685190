"""What the project's checks need to know about a source file. Each file is parsed once per test process."""

from __future__ import annotations

import ast
from collections.abc import Iterable, Iterator
from functools import cache
from pathlib import Path
from typing import NamedTuple


class Source(NamedTuple):
    docstring: str | None
    imports: list[str]  # dotted names, including those imported inside functions
    eager_imports: list[str]  # of `from` statements at module level, also under `if` and `try`


@cache
def source(path: Path) -> Source:
    tree = ast.parse(path.read_text())
    return Source(ast.get_docstring(tree), _names(_statements(tree), path), _names(_eager(tree.body), path))


def _statements(node: ast.AST) -> Iterator[ast.AST]:
    """Yield the statements at any depth. Unlike `ast.walk`, this skips expressions, which are most of a tree."""
    for field in ("body", "orelse", "finalbody", "handlers", "cases"):
        for child in getattr(node, field, ()):
            yield child
            yield from _statements(child)


def _eager(body: Iterable[ast.stmt]) -> Iterator[ast.AST]:
    for statement in body:
        if isinstance(statement, ast.ImportFrom):
            yield statement
        elif isinstance(statement, ast.If | ast.Try):
            yield from _eager(statement.body)


def _names(statements: Iterable[ast.AST], path: Path) -> list[str]:
    names = []
    for node in statements:
        if isinstance(node, ast.Import):
            names += [alias.name for alias in node.names]
        elif isinstance(node, ast.ImportFrom):
            assert node.level == 0, f"{path} has a relative import"
            names += [f"{node.module}.{alias.name}" for alias in node.names]
    return names
