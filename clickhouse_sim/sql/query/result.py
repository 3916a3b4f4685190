"""The rows of a query, computed when they are read."""

from __future__ import annotations

import re
from collections.abc import Generator, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

from clickhouse_sim.sql.cancellation import Cancellation
from clickhouse_sim.sql.context import Context
from clickhouse_sim.sql.query.sources import Source
from clickhouse_sim.sql.query.staging import stage
from clickhouse_sim.sql.result_values import Answer, fetch_answer
from replica.sql_engine.port import Connection, Output

# The engine streams each block as a document of its own, so only formats without a header or footer can be joined.
_JOINABLE = re.compile(
    r"(TabSeparated|TSV)(Raw)?|Raw|CSV|TSKV|JSON(Compact)?(Strings)?EachRow|JSONLines|NDJSON|RowBinary|Native", re.I
)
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
            may_be_large = " FROM " in sql and not sql.startswith("EXPLAIN")
            is_whole = any(map(self.context.is_on, _WHOLE_DOCUMENT_SETTINGS))
            if may_be_large and _JOINABLE.fullmatch(format) and not is_whole:
                yield from connection.stream(sql, format)
            else:
                yield connection.query(sql, format)
