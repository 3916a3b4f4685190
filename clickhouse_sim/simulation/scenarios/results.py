"""The rows of a scenario's query: as a line of the scenario expects them, and as the page draws them."""

from __future__ import annotations

from typing import NamedTuple

from clickhouse_sim.simulation.frames.frame import ResultTable, Rows
from clickhouse_sim.sql.query.planning.staging import TOTALS_MARK
from clickhouse_sim.sql.query.results.result import QueryResult
from replica.api.errors import NotImplementedInModel
from replica.protocol.quoting import literal_bytes

DRAWN_ROWS = 1000

# A literal has no bare tab or line break, so these delimiters are unambiguous.
_LITERALS = {
    "format_custom_escaping_rule": "Quoted",
    "format_custom_field_delimiter": "\t",
    "format_custom_row_after_delimiter": "\n",
}


class QueryRows(NamedTuple):
    """The names and the values are SQL literals."""

    names: list[str]
    rows: list[list[str]]

    def values(self) -> str:
        """Return the rows in the format Values."""
        return ",".join(f"({','.join(row)})" for row in self.rows)

    def table(self) -> ResultTable:
        drawn = tuple(tuple(map(_cell, row)) for row in self.rows[:DRAWN_ROWS])
        return ResultTable(tuple(map(_unquoted, self.names)), Rows(len(self.rows), drawn))


def read_rows(result: QueryResult) -> QueryRows:
    """Run a query. Raises ClickHouseError."""
    with result.staged(output=_LITERALS) as (connection, sql):
        if sql.endswith(TOTALS_MARK):
            raise NotImplementedInModel("A scenario cannot show WITH TOTALS: use WITH ROLLUP")
        text = connection.query(sql, "CustomSeparatedWithNames").text
    names, *rows = [line.split("\t") for line in text.split("\n")[:-1]] or [[]]
    return QueryRows(names, rows)


def _cell(literal: str) -> str | None:
    return None if literal == "NULL" else _unquoted(literal)


def _unquoted(literal: str) -> str:
    data = literal_bytes(literal) if literal.startswith("'") else literal.encode("utf-8", "surrogateescape")
    return data.decode("utf-8", "backslashreplace")
