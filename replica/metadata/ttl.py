"""The TTL rules that change data (ClickHouse: TTLDescription.cpp). Moves and recompression are not among them."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum
from functools import lru_cache

import numpy as np
import pyarrow as pa

from replica.expression.defaults import check_defaults, with_columns
from replica.schema import Column, TableSchema, parse_type
from replica.sql_engine.syntax import Node, children, parse, to_sql

_EXPIRY = "__ttl"


class TtlKind(StrEnum):
    """In the order in which a merge applies them. The values are the keys in ClickHouse's `ttl.txt`."""

    ROWS = "table"
    ROWS_WHERE = "rows_where"
    GROUP_BY = "group_by"
    COLUMN = "columns"


@dataclass(frozen=True, slots=True)
class TtlRule:
    """`name` is the column of a column TTL, otherwise the expression. `with_expiry` adds a column for the time."""

    kind: TtlKind
    name: str
    with_expiry: TableSchema
    group_by: tuple[str, ...] = ()
    assignments: tuple[tuple[str, str], ...] = ()

    def times(self, rows: pa.Table) -> np.ndarray:
        """Return when each row expires, in Unix seconds; 0 means never. Raises the expression's errors."""
        if not rows.num_rows:
            return np.zeros(0, np.int64)
        return np.asarray(with_columns(rows, self.with_expiry, (_EXPIRY,))[_EXPIRY].to_numpy())


@lru_cache(maxsize=256)
def ttl_rules(ttl: str, schema: TableSchema) -> tuple[TtlRule, ...]:
    """Compile a TTL clause and those of the columns. If there are any, blocks and may raise ClickHouseError."""
    rules = [_table_rule(each, schema) for each in _elements(ttl) if each["mode"] in ("DELETE", "GROUP_BY")]
    rules += [TtlRule(TtlKind.COLUMN, c.name, _with_expiry(schema, c.ttl)) for c in schema.stored.columns if c.ttl]
    return tuple(rule for kind in TtlKind for rule in rules if rule.kind is kind)


def _elements(ttl: str) -> list[Node]:
    return children(parse(f"CREATE TABLE t ORDER BY tuple() TTL {ttl}")["storage"], "ttl_table") if ttl else []


def _table_rule(element: Node, schema: TableSchema) -> TtlRule:
    expression = to_sql(element["ttl_expr"])
    where = to_sql(element["where_expr"]) if "where_expr" in element else ""
    with_expiry = _with_expiry(schema, expression, where)
    if element["mode"] == "DELETE":
        return TtlRule(TtlKind.ROWS_WHERE if where else TtlKind.ROWS, expression, with_expiry)
    keys = tuple(map(to_sql, element["group_by_key"]))
    assigned = (
        (each["column_name"], to_sql(each["children"][0])) for each in element.get("group_by_assignments", ())
    )
    return TtlRule(TtlKind.GROUP_BY, expression, with_expiry, keys, tuple(assigned))


def _with_expiry(schema: TableSchema, expression: str, where: str = "") -> TableSchema:
    seconds = f"toInt64(toDateTime64({expression}, 0))"
    column = Column(_EXPIRY, parse_type("Int64"), f"if({where}, {seconds}, 0)" if where else seconds)
    return check_defaults(TableSchema((*schema.columns, column)))
