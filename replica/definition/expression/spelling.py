"""Compare expression texts regardless of redundant parentheses and operator notation.

chsim 0.1.0 stored `ORDER BY (a)` as `(a)` and `mod(a, 2)` as `a % 2`. The SQL engine's syntax tree gives `a` and
`modulo(a, 2)`. Tables of either spelling have the same structure.
"""

from __future__ import annotations

from replica.api.errors import ClickHouseError
from replica.definition.expression.nodes import Call, Node, Parentheses
from replica.definition.expression.syntax import parse_list, to_text


def plain_spelling(text: str) -> str:
    """Return a comparable form of an expression list; the text itself if only the SQL engine can parse it."""
    try:
        return ", ".join(map(_plain, parse_list(text)))
    except (ClickHouseError, RecursionError):
        return text


def _plain(node: Node) -> str:
    if isinstance(node, Parentheses):
        return _plain(node.inner)
    if isinstance(node, Call):
        return f"{node.function}({', '.join(map(_plain, node.arguments))})"
    return to_text(node)
