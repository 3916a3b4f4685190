"""Compile expression text: with the Arrow evaluator if it can, otherwise with the SQL engine."""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache
from typing import TypeVar

from replica.api.errors import ClickHouseError, NotImplementedInModel, UnknownFunction
from replica.definition.expression.arrow_evaluator import compile_node
from replica.definition.expression.compiled import Expression, Modulo
from replica.definition.expression.engine_evaluator import compile_in_engine, list_elements
from replica.definition.expression.syntax import parse, parse_list
from replica.schema.table import TableSchema

T = TypeVar("T")


@lru_cache(maxsize=4096)
def compile_expression(text: str, schema: TableSchema, modulo: Modulo = Modulo.MODERN) -> Expression:
    """Compile one expression. Raises the error that ClickHouse reports for it, and AccessDenied."""
    return _either(lambda: compile_node(parse(text), schema, modulo), lambda: compile_in_engine(text, schema, modulo))


def compile_list(text: str, schema: TableSchema, modulo: Modulo = Modulo.MODERN) -> tuple[Expression, ...]:
    """Compile the elements of `a, b` or `(a, b)`; an empty text has none. Raises as `compile_expression`."""
    return _either(
        lambda: tuple(compile_node(node, schema, modulo) for node in parse_list(text)),
        lambda: tuple(compile_expression(element, schema, modulo) for element in list_elements(text)),
    )


def _either(with_arrow: Callable[[], T], with_engine: Callable[[], T]) -> T:
    refusal = None
    try:
        return with_arrow()
    except (UnknownFunction, NotImplementedInModel, RecursionError):
        pass
    except ClickHouseError as problem:
        refusal = problem
    try:
        return with_engine()
    except ClickHouseError as problem:
        # If both agree, prefer the message that does not quote the engine's helper query.
        raise (refusal if refusal and refusal.code == problem.code else problem) from None
