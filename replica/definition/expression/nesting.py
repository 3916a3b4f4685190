"""Keep deeply nested expressions away from sqlglot. They go to the SQL engine instead."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise

from sqlglot import Token, TokenType
from sqlglot.parsers.clickhouse import ClickHouseParser

from replica.api.errors import SqlSyntaxError

MAX_TYPE_CALL_DEPTH = 8


def check_type_calls(tokens: Sequence[Token]) -> None:
    """Raise SqlSyntaxError for deeply nested calls of functions that are named like types.

    sqlglot parses `tuple(…)` as a type first and then backtracks, so its time is exponential in this depth.
    """
    depths = [0]
    for previous, token in pairwise(tokens):
        if token.token_type is TokenType.L_PAREN:
            depths.append(depths[-1] + (previous.token_type in ClickHouseParser.TYPE_TOKENS))
            if depths[-1] > MAX_TYPE_CALL_DEPTH:
                raise SqlSyntaxError(
                    f"{previous.text}(…) is nested too deeply: the limit is {MAX_TYPE_CALL_DEPTH} levels"
                )
        elif token.token_type is TokenType.R_PAREN and len(depths) > 1:
            depths.pop()


def parser_problem(description: str) -> str:
    """Return sqlglot's description of an error, reworded if the parser ran out of stack."""
    return "it is nested too deeply" if description.startswith("Maximum recursion depth") else description
