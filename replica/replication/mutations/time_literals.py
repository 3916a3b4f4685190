"""Give the times in a mutation the session's time zone, because the mutation runs later, without the session."""

from __future__ import annotations

from replica.definition.sql_engine.syntax import Node, children, parse_expressions, string_of
from replica.protocol.quoting import string_literal
from replica.replication.mutations.names import in_scope
from replica.schema import TableSchema
from replica.schema.types.moments import DateTime, DateTime64

_COMPARISONS = ("equals", "notEquals", "less", "lessOrEquals", "greater", "greaterOrEquals")


def add_time_zone(action: Node, zone: str, schema: TableSchema) -> None:
    """Convert, in place, each string that is compared with or assigned to a time column that names no zone.

    As in ClickHouse, every other expression uses the server's time zone.
    """
    pairs = [(each["column_name"], each["children"][0]) for each in children(action, "update_assignments")]
    for node in in_scope(action):
        if node["type"] == "Function" and node["name"] in _COMPARISONS:
            sides = children(node, "arguments")
            both_ways = zip(sides, reversed(sides), strict=True)
            pairs += [(one["name"], other) for one, other in both_ways if one["type"] == "Identifier"]
    for name, value in pairs:
        data_type = schema.column(name).type.value_type if name in schema else None
        if isinstance(data_type, DateTime) and data_type.zone_name is None and (text := string_of(value)):
            function = "toDateTime64" if isinstance(data_type, DateTime64) else "toDateTime"
            scale = f"{data_type.scale}, " if isinstance(data_type, DateTime64) else ""
            (call,) = parse_expressions(f"{function}({string_literal(text)}, {scale}{string_literal(zone)})")
            del value["value"]
            value.update(call)
