"""The rows of a query, computed when they are read."""

from __future__ import annotations

import re
from collections.abc import Generator, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace

from clickhouse_sim.formats.native.zones import with_zones
from clickhouse_sim.sql.cancellation import Cancellation
from clickhouse_sim.sql.context import Context
from clickhouse_sim.sql.query.sources import Source
from clickhouse_sim.sql.query.staging import stage
from clickhouse_sim.sql.result_values import Answer, fetch_answer
from replica.sql_engine.port import Connection, Output
from replica.sql_engine.rows import describe

# The engine streams each block as a document of its own. These formats can be joined, once header lines are cut.
_JOINABLE = re.compile(
    r"(?:TabSeparated|TSV|CSV|JSONCompact(?:Strings)?EachRow)(?:(WithNames)(AndTypes)?)?"
    r"|(?:TabSeparated|TSV)?Raw|TSKV|JSON(?:Strings)?EachRow|JSONLines|NDJSON|RowBinary|Native",
    re.IGNORECASE,
)
_LINE, _CSV_LINE = rb"[^\n]*\n", rb'(?:"[^"]*"|[^"\n])*\n'
_WHOLE_DOCUMENT_SETTINGS = ("extremes", "output_format_json_array_of_rows")


@dataclass(frozen=True, slots=True)
class QueryResult:
    """Each method runs the query and raises its ClickHouseError."""

    sql: str
    context: Context
    source: Source
    cancellation: Cancellation = field(default_factory=Cancellation)

    @contextmanager
    def staged(self) -> Iterator[tuple[Connection, str]]:
        """Yield a connection that holds the query's tables, and the SQL to run on it."""
        with self.cancellation.connect() as connection:
            yield connection, stage(connection, self.sql, self.context, self.source)

    def answer(self) -> Answer:
        with self.staged() as (connection, sql):
            return fetch_answer(connection, sql)

    def formatted(self, format: str) -> Generator[Output]:
        """Yield consecutive chunks of the output in a ClickHouse format."""
        with self.staged() as (connection, sql):
            is_select = not sql.startswith("EXPLAIN")
            columns = describe(connection, sql) if is_select and format.lower() == "native" else []
            joinable = _JOINABLE.fullmatch(format) if is_select and " FROM " in sql else None
            if joinable and not any(map(self.context.is_on, _WHOLE_DOCUMENT_SETTINGS)) and "WITH TOTALS" not in sql:
                line = _CSV_LINE if format.upper().startswith("CSV") else _LINE
                outputs = _joined(connection.stream(sql, format), line * sum(map(bool, joinable.groups())))
            else:
                outputs = iter([connection.query(sql, format)])
            for output in outputs:
                yield replace(output, data=with_zones(output.data, columns)) if columns else output


def _joined(outputs: Iterator[Output], header: bytes) -> Iterator[Output]:
    yield next(outputs)
    for output in outputs:
        repeated = re.match(header, output.data)
        yield replace(output, data=output.data[repeated.end() :]) if repeated else output
