"""Compute a mutation's `now()` or scalar subqueries once, so that every replica applies the same values.

ClickHouse: MutationsNonDeterministicHelpers.cpp, `replaceNonDeterministicToScalars`.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from clickhouse_sim.sql.query.results.answer import Answer
from clickhouse_sim.sql.query.select import Query, query_of
from clickhouse_sim.sql.session.context import Context
from clickhouse_sim.sql.session.query_settings import amount
from replica.api.commands import Mutate
from replica.api.errors import ClickHouseError
from replica.definition.expression.engine_evaluator import non_deterministic_functions
from replica.definition.sql_engine.syntax import Node, children, parse, parse_expressions, to_sql
from replica.protocol.quoting import string_literal
from replica.replication.mutations.commands import statement_of
from replica.replication.mutations.names import in_scope

_TAKE_A_SET = ("in", "notIn", "globalIn", "globalNotIn", "nullIn", "notNullIn", "exists")


def with_initiator_constants(mutation: Mutate, context: Context, ask: Callable[[Query], Answer]) -> Mutate:
    """Apply the settings `mutations_execute_…_on_initiator`. Raises the error of a subquery."""
    computes_subqueries = context.is_on("mutations_execute_subqueries_on_initiator")
    computes_functions = context.is_on("mutations_execute_nondeterministic_on_initiator")
    if not (computes_subqueries or computes_functions):
        return mutation
    actions = children(statement_of(mutation.commands), "command_list")
    for action in actions:
        if computes_subqueries:
            for subquery in _scalar_subqueries(action):
                _replace_by_value(subquery, context, ask)
        if computes_functions:
            for call in _nondeterministic_calls(action):
                try:
                    _replace_by_value(call, context, ask)
                except ClickHouseError:
                    continue  # it reads a column, and the mutation's validation decides
    return replace(mutation, commands=", ".join(map(to_sql, actions)))


def _scalar_subqueries(action: Node) -> list[Node]:
    nodes = list(in_scope(action))
    calls = (node for node in nodes if node["type"] == "Function" and node["name"] in _TAKE_A_SET)
    sets = {id(argument) for call in calls for argument in children(call, "arguments")[-1:]}
    return [node for node in nodes if node["type"] == "Subquery" and id(node) not in sets]


def _nondeterministic_calls(action: Node) -> list[Node]:
    calls = (node for node in in_scope(action) if node["type"] == "Function")
    return [call for call in calls if call["name"].lower() in non_deterministic_functions()]


def _replace_by_value(expression: Node, context: Context, ask: Callable[[Query], Answer]) -> None:
    """Leave an expression that varies by row, such as `rand()`, or whose value is too long."""
    select = parse(
        f"WITH {to_sql(expression)} AS _value "
        "SELECT isConstant(_value), toTypeName(_value), formatRowNoNewline('Values', _value) "
        "SETTINGS date_time_output_format = 'unix_timestamp'"  # a local time can be ambiguous
    )
    ((is_constant, type_name, row),) = ask(query_of(select, context)).rows
    literal = str(row)[1:-1]
    if is_constant and len(literal) <= amount(context.settings.get("mutations_max_literal_size_to_replace", "16384")):
        (cast,) = parse_expressions(f"_CAST({literal}, {string_literal(str(type_name))})")
        expression.clear()
        expression.update(cast)
