"""The fast path: compile arithmetic, comparisons and date functions to Arrow and numpy operations."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace

import numpy as np
import pyarrow as pa

from replica.api.errors import (
    ClickHouseError,
    NotImplementedInModel,
    NumberOfArgumentsDoesntMatch,
    TypeMismatch,
    UnknownFunction,
    UnknownIdentifier,
)
from replica.definition.expression import arithmetic, comparison, dates
from replica.definition.expression.compiled import Expression, Modulo
from replica.definition.expression.nodes import Call, Literal, Name, Node, Parentheses, Tuple
from replica.definition.expression.syntax import to_text
from replica.definition.expression.vector import Vector
from replica.protocol.quoting import did_you_mean
from replica.schema.conform import conform
from replica.schema.table import Column, TableSchema
from replica.schema.types import NULL_TYPE, DataType, Kind, integer_type, parse_type
from replica.schema.types.wrappers import LowCardinality

_COMPUTED = (Kind.UNSIGNED, Kind.SIGNED, Kind.FLOAT, Kind.BOOL, Kind.DATE, Kind.DATETIME, Kind.STRING)
_MOMENTS = (Kind.DATE32, Kind.DATETIME64)


def compile_node(node: Node, schema: TableSchema, modulo: Modulo = Modulo.MODERN) -> Expression:
    """Compile a parsed expression for a table with this schema."""
    return replace(_compile(node, schema, modulo), text=to_text(node))


# The text of a subexpression. It is never shown: `compile_node` sets that of the whole expression.
_INNER = ""


def _compile(node: Node, schema: TableSchema, modulo: Modulo) -> Expression:
    if isinstance(node, Name):
        return _column(node.name, schema)
    if isinstance(node, Literal):
        return _constant(node)
    if isinstance(node, Parentheses):
        return _compile(node.inner, schema, modulo)
    if isinstance(node, Tuple):
        raise NotImplementedInModel(
            f"The tuple {to_text(node)} can only be a whole key, not a value in an expression."
        )
    return _call(node, schema, modulo)


def _column(name: str, schema: TableSchema) -> Expression:
    if name not in schema:
        raise UnknownIdentifier(
            f"Unknown identifier {name!r}.{did_you_mean(name, schema.names)} The table has {', '.join(schema.names)}."
        )
    full_type = schema.column(name).type
    data_type = full_type.value_type
    return Expression(
        _INNER,
        data_type,
        frozenset({name}),
        lambda table: Vector.of_column(table.column(name), data_type),
        isinstance(full_type, LowCardinality),
    )


def _constant(literal: Literal) -> Expression:
    data_type = _type_of_constant(literal.value)
    value = literal.value.encode() if isinstance(literal.value, str) else literal.value
    return _constant_of(pa.scalar(value, data_type.arrow), data_type)


def _constant_of(scalar: pa.Scalar, data_type: DataType) -> Expression:
    vector = Vector.of_scalar(scalar, data_type)
    return Expression(_INNER, data_type, frozenset(), lambda table: vector)


def _type_of_constant(value: int | float | str | bool | None) -> DataType:
    """Return the narrowest type that holds the value. An integer is unsigned unless it is negative."""
    if value is None:
        return NULL_TYPE
    if isinstance(value, bool):
        return parse_type("Bool")
    if isinstance(value, str):
        return parse_type("String")
    if isinstance(value, float):
        return parse_type("Float64")
    if value < 0:
        return integer_type(next(width for width in (1, 2, 4, 8) if value >= -(2 ** (8 * width - 1))), signed=True)
    return integer_type(next(width for width in (1, 2, 4, 8) if value < 2 ** (8 * width)), signed=False)


def _call(call: Call, schema: TableSchema, modulo: Modulo) -> Expression:
    function = _function_named(modulo.value if call.function == Modulo.MODERN.value else call.function)
    arguments = tuple(_compile(argument, schema, modulo) for argument in call.arguments)
    if function.reads_text:
        arguments = _with_text_read(function, call.arguments, arguments)
    data_type = function.result_type(tuple(argument.type for argument in arguments))
    return Expression(
        _INNER,
        data_type,
        frozenset().union(*(argument.columns for argument in arguments)),
        lambda table: function.evaluate(tuple(argument.compute(table) for argument in arguments), data_type),
        # A function of one dictionary, and constants, is computed over its entries and makes another one.
        [argument.of_dictionary for argument in arguments if not argument.constant] == [True],
    )


def _with_text_read(
    function: Function, nodes: tuple[Node, ...], arguments: tuple[Expression, ...]
) -> tuple[Expression, ...]:
    """Convert a string literal among two arguments to the type of the other, as in `date < '2024-01-01'`."""
    if len(arguments) != function.arity:
        return arguments
    (left_node, right_node), (left, right) = nodes, arguments
    if isinstance(left_node, Literal) and isinstance(left_node.value, str):
        return _read(left_node.value, right.type) or left, right
    if isinstance(right_node, Literal) and isinstance(right_node.value, str):
        return left, _read(right_node.value, left.type) or right
    return arguments


def _read(text: str, wanted: DataType) -> Expression | None:
    if wanted.kind in (Kind.STRING, Kind.NOTHING):
        return None
    plain = wanted.with_nullable(False)
    try:
        read = conform(pa.table({"": [text]}), TableSchema((Column("", plain),)))
    except ClickHouseError as problem:
        raise TypeMismatch(f"Cannot convert string {text!r} to type {plain}.") from problem
    return _constant_of(read.column(0)[0], plain)


# --- functions -----------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Function:
    """A function that the evaluator can compute. Names are case-sensitive, as in ClickHouse.

    `result` returns the result's type for argument types that are not Nullable, or raises an error such as
    IllegalTypeOfArgument. `compute` returns the values, and may return anything where an argument is NULL. With
    `reads_text`, a string constant among the arguments is converted to the other's type. `also` lists the kinds of
    arguments that it accepts in addition to `_COMPUTED`.
    """

    name: str
    arity: int
    result: Callable[..., DataType]
    compute: Callable[[tuple[Vector, ...], DataType], Vector]
    reads_text: bool = False
    also: tuple[Kind, ...] = ()

    def result_type(self, arguments: tuple[DataType, ...]) -> DataType:
        """Return the type of the result, which is Nullable if any argument is."""
        if len(arguments) != self.arity:
            raise NumberOfArgumentsDoesntMatch(
                f"Number of arguments for function {self.name} doesn't match: passed {len(arguments)},"
                f" should be {self.arity}."
            )
        if any(argument.kind is Kind.NOTHING for argument in arguments):
            return NULL_TYPE
        for argument in arguments:
            if argument.kind not in _COMPUTED and argument.kind not in self.also:
                raise NotImplementedInModel(f"Function {self.name} is not supported for {argument.with_article}.")
        plain = self.result(*(argument.with_nullable(False) for argument in arguments))
        return plain.with_nullable(any(argument.nullable for argument in arguments))

    def evaluate(self, arguments: tuple[Vector, ...], result: DataType) -> Vector:
        """Compute the values from the evaluated arguments."""
        if result.kind is Kind.NOTHING:
            return Vector(result, np.zeros((), np.uint8), np.ones((), bool))
        return self.compute(arguments, result)


_FUNCTIONS = {
    function.name: function
    for function in (
        Function("plus", 2, arithmetic.type_of_plus, arithmetic.evaluate_sum(np.add)),
        Function("minus", 2, arithmetic.type_of_minus, arithmetic.evaluate_sum(np.subtract)),
        Function("multiply", 2, arithmetic.type_of_multiply, arithmetic.elementwise(np.multiply)),
        Function("divide", 2, arithmetic.type_of_divide, arithmetic.elementwise(np.true_divide)),
        Function("modulo", 2, arithmetic.type_of_modulo, arithmetic.evaluate_modulo),
        Function("moduloLegacy", 2, arithmetic.type_of_legacy_modulo, arithmetic.evaluate_modulo),
        Function("negate", 1, arithmetic.type_of_negate, arithmetic.elementwise(np.negative)),
        *(
            Function(name, 2, comparison.type_of_comparison, comparison.comparison(verdict), reads_text=True)
            for name, verdict in comparison.VERDICTS.items()
        ),
        *(Function(each.name, 1, each.result, each.compute, also=_MOMENTS) for each in dates.OF_DAYS),
        Function("toDate", 1, dates.type_of_date, dates.evaluate_date, also=_MOMENTS),
    )
}


def _function_named(name: str) -> Function:
    """Return the function of that name. Raises UnknownFunction."""
    try:
        return _FUNCTIONS[name]
    except KeyError:
        raise UnknownFunction(f"The Arrow evaluator has no function {name}.") from None
