"""Parse expressions with sqlglot. Deeply nested ones are refused here, and go to the SQL engine instead."""

from __future__ import annotations

import math
from collections.abc import Sequence
from functools import lru_cache
from itertools import pairwise
from typing import Any, ClassVar

import sqlglot
from sqlglot import Token, TokenType, exp
from sqlglot.dialects.clickhouse import ClickHouse
from sqlglot.errors import SqlglotError
from sqlglot.parsers.clickhouse import ClickHouseParser

from replica.api.errors import NotImplementedInModel, SqlSyntaxError
from replica.definition.expression.nodes import Call, Literal, Name, Node, Parentheses, Tuple
from replica.protocol.quoting import abbreviated

_OPERATORS: dict[type[exp.Expr], str] = {
    exp.Add: "plus",
    exp.Sub: "minus",
    exp.Mul: "multiply",
    exp.Div: "divide",
    exp.Mod: "modulo",
    exp.EQ: "equals",
    exp.NEQ: "notEquals",
    exp.LT: "less",
    exp.LTE: "lessOrEquals",
    exp.GT: "greater",
    exp.GTE: "greaterOrEquals",
}
_EQUALITIES = ("equals", "notEquals")
_INEQUALITIES = ("less", "lessOrEquals", "greater", "greaterOrEquals")
_FLOAT_NAMES = {"nan": math.nan, "inf": math.inf}

_MAX_TYPE_CALL_DEPTH = 8


class _DatesByName(ClickHouse):
    """sqlglot would make one function of toMonday, toStartOfMonth and their like."""

    class Parser(ClickHouseParser):
        FUNCTIONS: ClassVar[dict[str, Any]] = {
            name: build
            for name, build in ClickHouseParser.FUNCTIONS.items()
            if not name.startswith(("TOMONDAY", "TOSTARTOF"))
        }


@lru_cache(maxsize=256)  # each replica parses the same keys at every CREATE, ALTER and start
def parse_text(text: str, shown: str) -> Node:
    """Parse `text`, quoting `shown` in errors. Raises SqlSyntaxError and NotImplementedInModel."""
    try:
        tokens = sqlglot.tokenize(text, dialect="clickhouse")
        _require_closed_parentheses(tokens, shown)
        _check_type_calls(tokens)
        tree = sqlglot.parse_one(text, dialect=_DatesByName)
        return _node(tree)
    except SqlglotError as problem:
        raise SqlSyntaxError(
            f"{abbreviated(shown)!r} is not an expression: {_parser_problem(_reason(problem))}"
        ) from None
    except RecursionError:
        raise SqlSyntaxError(f"The expression {shown[:40]!r}… is nested too deeply.") from None


def _require_closed_parentheses(tokens: list[sqlglot.Token], shown: str) -> None:
    """sqlglot forgives a function's missing parenthesis; ClickHouse does not."""
    kinds = [token.token_type for token in tokens]
    if kinds.count(sqlglot.TokenType.L_PAREN) != kinds.count(sqlglot.TokenType.R_PAREN):
        raise SqlSyntaxError(f"{abbreviated(shown)!r} is not an expression: the parentheses do not match.")


def _reason(problem: SqlglotError) -> str:
    described = [each["description"] for each in getattr(problem, "errors", ()) if each.get("description")]
    return str(described[0]) if described else str(problem).splitlines()[0]


def _node(parsed: exp.Expr) -> Node:
    operator = _OPERATORS.get(type(parsed))
    if operator is not None:
        return _operation(operator, _node(parsed.this), _node(parsed.expression))
    if isinstance(parsed, exp.Neg):
        return _negative(_node(parsed.this), twice=isinstance(parsed.this, exp.Neg))
    if isinstance(parsed, exp.Column):
        return _name(parsed)
    if isinstance(parsed, exp.Paren):
        return _parentheses(_node(parsed.this))
    if isinstance(parsed, exp.Tuple | exp.Struct):
        return Tuple(tuple(map(_node, parsed.expressions)), as_function=isinstance(parsed, exp.Struct))
    if isinstance(parsed, exp.Anonymous):
        return Call(parsed.name, tuple(map(_node, parsed.expressions)))
    if isinstance(parsed, exp.Func) and "clickhouse_name" in parsed.meta:
        return Call(parsed.meta["clickhouse_name"], ())
    return Literal(_constant(parsed))


def _operation(function: str, left: Node, right: Node) -> Node:
    """To ClickHouse all comparisons are of one precedence, to sqlglot `<` binds closer than `=`."""
    if function in _EQUALITIES and isinstance(right, Call) and right.as_operator and right.function in _INEQUALITIES:
        middle, last = right.arguments
        return Call(right.function, (_operation(function, left, middle), last), as_operator=True)
    return Call(function, (left, right), as_operator=True)


def _negative(operand: Node, twice: bool) -> Node:
    """The innermost minus belongs to the number."""
    if isinstance(operand, Literal) and not twice:
        value = operand.value
        if isinstance(value, int | float) and not isinstance(value, bool):
            return Literal(_fitting(-value))
    return Call("negate", (operand,), as_operator=True)


def _parentheses(inner: Node) -> Node:
    return inner if isinstance(inner, Parentheses | Tuple) else Parentheses(inner)


def _name(column: exp.Column) -> Node:
    parts = [part.name for part in column.parts]
    if len(parts) == 1 and not column.this.args.get("quoted") and parts[0] in _FLOAT_NAMES:
        return Literal(_FLOAT_NAMES[parts[0]])
    return Name(".".join(parts))


def _constant(parsed: exp.Expr) -> int | float | str | bool | None:
    if isinstance(parsed, exp.Null):
        return None
    if isinstance(parsed, exp.Boolean):
        return bool(parsed.this)
    if isinstance(parsed, exp.HexString) and parsed.args.get("is_integer"):
        return _fitting(int(parsed.this, 16))
    if isinstance(parsed, exp.Literal):
        return str(parsed.this) if parsed.is_string else _number(parsed.this)
    raise NotImplementedInModel(f"The Arrow evaluator has no {parsed.key} expressions.")


def _number(text: str) -> int | float:
    try:
        return _fitting(int(text))
    except ValueError:
        return float(text)


def _fitting(number: int | float) -> int | float:
    """An integer beyond 64 bits is read as a float."""
    if isinstance(number, int) and not -(2**63) <= number < 2**64:
        return float(number)
    return number


# --- limits on nesting ---------------------------------------------------------------------------------------


def _check_type_calls(tokens: Sequence[Token]) -> None:
    """Raise SqlSyntaxError for deeply nested calls of functions that are named like types.

    sqlglot parses `tuple(…)` as a type first and then backtracks, so its time is exponential in this depth.
    """
    depths = [0]
    for previous, token in pairwise(tokens):
        if token.token_type is TokenType.L_PAREN:
            depths.append(depths[-1] + (previous.token_type in ClickHouseParser.TYPE_TOKENS))
            if depths[-1] > _MAX_TYPE_CALL_DEPTH:
                raise SqlSyntaxError(
                    f"{previous.text}(…) is nested too deeply: the limit is {_MAX_TYPE_CALL_DEPTH} levels"
                )
        elif token.token_type is TokenType.R_PAREN and len(depths) > 1:
            depths.pop()


def _parser_problem(description: str) -> str:
    """Return sqlglot's description of an error, reworded if the parser ran out of stack."""
    return "it is nested too deeply" if description.startswith("Maximum recursion depth") else description
