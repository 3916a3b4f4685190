"""Parse expressions, and format them as ClickHouse stores them: `k % 4`, `(a + b) * c`."""

from __future__ import annotations

import math
from decimal import Decimal
from typing import TypeGuard

from replica.api.errors import SqlSyntaxError
from replica.definition.expression.nodes import Call, Literal, Name, Node, Parentheses, Tuple
from replica.protocol.quoting import backquote_if_needed, string_literal

_SYMBOLS = {
    "plus": "+",
    "minus": "-",
    "multiply": "*",
    "divide": "/",
    "modulo": "%",
    "equals": "=",
    "notEquals": "!=",
    "less": "<",
    "lessOrEquals": "<=",
    "greater": ">",
    "greaterOrEquals": ">=",
}


def parse(text: str) -> Node:
    """The expression of a text.

    Raises SqlSyntaxError when it is none, NotImplementedInModel when it uses syntax that the model lacks.
    """
    return _parse(text, text)


def parse_list(text: str) -> tuple[Node, ...]:
    """The expressions that a key's text lists: none of an empty one, one of `a`, two of `a, b` or of `(a, b)`.

    Raises what `parse` raises.
    """
    if not text.strip():
        return ()
    # The line break keeps a comment at the end from swallowing the parenthesis.
    whole = _parse(f"tuple({text}\n)", text)
    if not isinstance(whole, Tuple):
        raise SqlSyntaxError(f"{text!r} is not a list of expressions: the parentheses do not match.")
    items = whole.items
    while len(items) == 1 and isinstance(items[0], Tuple):
        items = items[0].items
    return items


def _parse(text: str, shown: str) -> Node:
    from replica.definition.expression.parser import (
        parse_text,  # sqlglot is slow to import, and most commands do without it
    )

    return parse_text(text, shown)


def to_text(node: Node) -> str:
    """The expression as ClickHouse formats and stores it."""
    if isinstance(node, Name):
        return backquote_if_needed(node.name)
    if isinstance(node, Literal):
        return _literal_text(node.value)
    if isinstance(node, Parentheses):
        return f"({to_text(node.inner)})"
    if isinstance(node, Tuple):
        inner = ", ".join(map(to_text, node.items))
        return f"tuple({inner})" if node.as_function or len(node.items) < 2 else f"({inner})"
    if not node.as_operator:
        return f"{backquote_if_needed(node.function)}({', '.join(map(to_text, node.arguments))})"
    if node.function == "negate":
        (operand,) = node.arguments
        needs_parentheses = isinstance(operand, Literal) or _is_minus(operand)
        return f"-({to_text(operand)})" if needs_parentheses else f"-{_operand_text(operand)}"
    left, right = map(_operand_text, node.arguments)
    return f"{left} {_SYMBOLS[node.function]} {right}"


def _operand_text(node: Node) -> str:
    """Format an operand. A nested operator gets parentheses, except a minus whose own operand has them."""
    text = to_text(node)
    is_operation = isinstance(node, Call) and node.as_operator
    return f"({text})" if is_operation and not _is_minus_of_constant_or_minus(node) else text


def _is_minus(node: Node) -> TypeGuard[Call]:
    return isinstance(node, Call) and node.as_operator and node.function == "negate"


def _is_minus_of_constant_or_minus(node: Node) -> bool:
    if not _is_minus(node):
        return False
    (operand,) = node.arguments
    if isinstance(operand, Parentheses):
        operand = operand.inner
    return isinstance(operand, Literal) or _is_minus(operand)


def _literal_text(value: int | float | str | bool | None) -> str:
    if value is None:
        return "NULL"
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, str):
        return string_literal(value)
    return float_text(value) if isinstance(value, float) else str(value)


def float_text(value: float) -> str:
    """The shortest text that reads back as the float, with a point or an exponent unlike an integer."""
    if not math.isfinite(value):
        return str(value)
    exponent = Decimal(repr(value)).adjusted()
    if value == 0 or -7 < exponent < 21:
        text = f"{Decimal(repr(value)):f}"
        whole, _, fraction = text.partition(".")
        return f"{whole}.{fraction.rstrip('0')}"
    digits, _, _ = f"{Decimal(repr(value)):e}".partition("e")
    mantissa = digits.rstrip("0").rstrip(".") if "." in digits else digits
    return f"{mantissa}e{exponent}"
