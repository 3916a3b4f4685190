"""Read rows as TabSeparated text, which is the form in which they are compared."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Mapping

from clickhouse_sim.sql.query.mirror.definitions import quoted
from clickhouse_sim.sql.query.results.result import QueryResult
from clickhouse_sim.sql.query.sources.sources import Source
from clickhouse_sim.sql.session.context import Context
from clickhouse_sim.sql.text.references import TableName
from clickhouse_sim.verify.history.tables import Roles, Rows
from replica.protocol.quoting import backquote
from replica.schema import TableSchema

_FRACTION = re.compile(r"\d+\.\d{7,}")


def types_of(schema: TableSchema) -> dict[str, str]:
    return {column.name: column.type.text for column in schema.columns}


def select_values(name: TableName, types: Mapping[str, str]) -> str:
    """Return a query for these columns, with the result of each aggregate state."""
    values = (
        f"finalizeAggregation({backquote(column)})" if type_text.startswith("Aggregate") else backquote(column)
        for column, type_text in types.items()
    )
    return f"SELECT {', '.join(values)} FROM {quoted(name)}"


def read_rows(source: Source, name: TableName, schema: TableSchema, roles: Roles, *, final: bool) -> Rows:
    """Read with the embedded engine. `final` also reaches the tables behind a view."""
    context = Context(settings={"final": "1"} if final else {})
    result = QueryResult(select_values(name, types_of(schema)), context, source)
    return rows_in(b"".join(output.data for output in result.formatted("TSV")), roles)


def rows_in(data: bytes, roles: Roles) -> Rows:
    text = data.decode(errors="backslashreplace")
    if roles.sums:  # the last digits of a floating-point sum depend on the order of merges
        text = _FRACTION.sub(lambda number: f"{float(number[0]):.12g}", text)
    return Counter(tuple(line.split("\t")) for line in text.split("\n")[:-1])
