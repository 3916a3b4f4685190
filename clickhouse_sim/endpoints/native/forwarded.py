"""Refuse the queries of another server that would not give ClickHouse's result here.

A forwarded query runs as any other. That is right if it asks for a complete result and does not refer to the query
that it is a part of.
"""

from __future__ import annotations

from itertools import pairwise

from clickhouse_sim.endpoints.native.client_packets import Query
from clickhouse_sim.formats.native.aggregate_states import has_states
from clickhouse_sim.formats.native.block import Block
from clickhouse_sim.sql.session.query_settings import amount
from clickhouse_sim.sql.text.lexer import tokens
from replica.api.errors import NotImplementedInModel
from replica.definition.sql_engine.configuration import FILE_SETTINGS
from replica.definition.sql_engine.syntax import Node, children, walk

_APPLIED_BY_INITIATOR = (
    *("run_query_in_background", "discard_query_data", "framing_output_format", "http_response_headers"),
    *("enforce_strict_identifier_format", *FILE_SETTINGS),
)
_OF_INITIATOR = frozenset(
    (
        *("shardnum", "shardcount", "__getscalar"),
        *("initialqueryid", "initial_query_id", "initialquerystarttime", "initial_query_start_time"),
    )
)
_ADVICE = "query this server directly"


def own_settings(query: Query) -> dict[str, str]:
    """Return the settings that concern this server, since an initiator forwards all that it has changed."""
    return {name: value for name, value in query.settings.items() if name not in _APPLIED_BY_INITIATOR}


def require_complete(query: Query) -> None:
    """Raise NotImplementedInModel if the query asks for intermediate states or for a share of the rows."""
    if query.is_partial:
        raise NotImplementedInModel(
            f"Only the stage `complete` is supported, so a SELECT cannot span several shards: {_ADVICE}"
        )
    if query.is_forwarded and (
        query.shares_reading or amount(query.settings.get("parallel_replicas_count", "0")) > 1
    ):
        raise NotImplementedInModel("Parallel replicas are not supported: set max_parallel_replicas = 1")


def require_independent(sql: str) -> None:
    """Raise NotImplementedInModel if a forwarded statement calls a function whose value only its initiator has."""
    for token, following in pairwise(tokens(sql)):
        if following[0] == "(" and (name := token[0].strip('`"')).lower() in _OF_INITIATOR:
            advice = "set enable_scalar_subquery_optimization = 0" if name == "__getScalar" else _ADVICE
            raise NotImplementedInModel(f"{name} is not supported in a forwarded query: {advice}")


def require_no_positions(tree: Node) -> None:
    """Raise NotImplementedInModel for an integer key: the initiator means a constant, and the engine a position.

    `enable_positional_arguments = 0` would not do, because it also changes the meaning of views.
    """
    for select in (node for node in walk(tree) if node["type"] == "SelectQuery"):
        if any(
            _is_integer(key) for clause in ("group_by", "order_by", "limit_by") for key in children(select, clause)
        ):
            raise NotImplementedInModel(
                "A constant integer in GROUP BY, ORDER BY or LIMIT BY is not supported in forwarded queries: omit it"
            )


def _is_integer(key: Node) -> bool:
    if key["type"] == "ExpressionList":  # a grouping set
        return any(map(_is_integer, key.get("children", ())))
    key = key.get("expression", key)
    return bool(key["type"] == "Literal" and key["value"]["field_type"] in ("UInt64", "Int64"))


def require_exact(header: Block) -> None:
    """Raise NotImplementedInModel for states: the engine writes them in version 0, which can truncate sums."""
    for column in header.columns:
        if has_states(column.type):
            raise NotImplementedInModel(
                f"A forwarded query cannot return the aggregate function states of {column.name}: merge them in the "
                f"query, or {_ADVICE}"
            )
