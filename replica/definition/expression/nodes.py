"""The syntax tree of a plain expression."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TypeAlias


@dataclass(frozen=True, slots=True)
class Name:
    """A column."""

    name: str


@dataclass(frozen=True, slots=True)
class Literal:
    """A constant as it is written; None is NULL."""

    value: int | float | str | bool | None


@dataclass(frozen=True, slots=True)
class Call:
    """A function applied. Operators are calls too; `as_operator` remembers how this one was written."""

    function: str
    arguments: tuple[Node, ...]
    as_operator: bool = False


@dataclass(frozen=True, slots=True)
class Parentheses:
    """Explicit parentheses around a single expression; ClickHouse keeps them."""

    inner: Node


@dataclass(frozen=True, slots=True)
class Tuple:
    """`(a, b)`, or `tuple(a, b)` when `as_function`."""

    items: tuple[Node, ...]
    as_function: bool


Node: TypeAlias = Name | Literal | Call | Parentheses | Tuple
