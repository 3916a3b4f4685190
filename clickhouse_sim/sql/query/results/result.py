"""The rows of a query, computed when they are read."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Generator, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, field, replace
from functools import partial
from typing import TypeVar

from clickhouse_sim.formats.native.binary import Reader
from clickhouse_sim.sql.query.planning.staging import TOTALS_MARK, staged
from clickhouse_sim.sql.query.results.answer import Answer, decode_answer
from clickhouse_sim.sql.query.results.constant_results import remembered
from clickhouse_sim.sql.query.results.result_values import LOSSLESS_JSON, answer_text
from clickhouse_sim.sql.query.sources.sources import Source
from clickhouse_sim.sql.session.cancellation import Cancellation
from clickhouse_sim.sql.session.context import Context
from replica.api.errors import NotImplementedInModel
from replica.definition.sql_engine.port import Connection, Output
from replica.definition.sql_engine.syntax import Node, copied, parse

T = TypeVar("T")

# The engine streams each block as a document of its own. These formats can be joined, once the header is cut.
_JOINABLE = re.compile(
    r"(?:TabSeparated|TSV|CSV|JSONCompact(?:Strings)?EachRow|RowBinary)(?:(WithNames)(AndTypes)?)?"
    r"|(?:TabSeparated|TSV)?Raw|TSKV|JSON(?:Strings)?EachRow|JSONLines|NDJSON|Native",
    re.IGNORECASE,
)
_LINE, _CSV_LINE = rb"[^\n]*\n", rb'(?:"[^"]*"|[^"\n])*\n'
_WHOLE_DOCUMENT_SETTINGS = ("extremes", "output_format_json_array_of_rows")
_BINARY_TYPES = "output_format_binary_encode_types_in_binary_format"


@dataclass(frozen=True, slots=True)
class QueryResult:
    """Each method runs the query and raises its ClickHouseError."""

    select: str | Node
    context: Context
    source: Source
    cancellation: Cancellation = field(default_factory=Cancellation)

    def tree(self) -> Node:
        """Return a new syntax tree of the query."""
        return parse(self.select) if isinstance(self.select, str) else copied(self.select)

    def staged(
        self,
        looked_up: Sequence[tuple[str, str]] = (),
        *,
        keeps_blocks: bool = False,
        output: Mapping[str, str] | None = None,
    ) -> AbstractContextManager[tuple[Connection, str]]:
        """Yield a connection that holds the query's tables and the `looked_up` dictionaries, and the query's SQL."""
        tree = parse(self.select) if isinstance(self.select, str) else self.select
        return staged(
            tree, self.context, self.source, self.cancellation, looked_up, keeps_blocks=keeps_blocks, output=output
        )

    def answer(self) -> Answer:
        return decode_answer(self.answer_text())

    def answer_text(self) -> bytes:
        """Return the rows for `decode_answer`."""
        with self.staged(output=LOSSLESS_JSON) as (connection, sql):
            _refuse_totals(connection, sql)
            return answer_text(connection, sql)

    def remembered(self, form: str, run: Callable[[], Generator[T]]) -> Generator[T]:
        """Yield the items that `run` makes of the query. See `constant_results` for a query that is given as text."""
        self.cancellation.check()
        yield from remembered(self.select, self.context, form, run) if isinstance(self.select, str) else run()

    def formatted(self, format: str) -> Generator[Output]:
        """Yield consecutive chunks of the output in a ClickHouse format."""
        if _JOINABLE.fullmatch(format):  # other formats can contain the elapsed time or random bytes
            return self.remembered(f"FORMAT {format}", partial(self._formatted, format))
        return self._formatted(format)

    def formatted_rows(self, format: str) -> Generator[Output]:
        """As `formatted`, for a reader that expects nothing but rows."""
        return self._formatted(format, allows_totals=False)

    def _formatted(self, format: str, *, allows_totals: bool = True) -> Generator[Output]:
        with self.staged() as (connection, sql):
            if not allows_totals:
                _refuse_totals(connection, sql)
            header_size = _header_size(format, self.context)
            if header_size is None or not is_streamable(sql, self.context):
                yield connection.query(sql, format)
                return
            outputs = connection.stream(sql, format)
            yield next(outputs)
            for output in outputs:
                yield replace(output, data=output.data[header_size(output.data) :]) if output.data else output


def _refuse_totals(connection: Connection, sql: str) -> None:
    if sql.endswith(TOTALS_MARK) and _has_totals(connection, sql):
        raise NotImplementedInModel(
            "WITH TOTALS is not supported in a result that has only rows: add FORMAT PrettyCompact, TSV or "
            "JSON, or use WITH ROLLUP"
        )


def _has_totals(connection: Connection, sql: str) -> bool:
    """Those of a subquery do not always reach the result."""
    return "totals" in json.loads(connection.query(sql, "JSONCompactStrings").text)


def is_streamable(sql: str, context: Context) -> bool:
    """Return whether a staged query may have several blocks, with nothing that must follow them."""
    is_whole = (
        sql.startswith("EXPLAIN") or sql.endswith(TOTALS_MARK) or any(map(context.is_on, _WHOLE_DOCUMENT_SETTINGS))
    )
    return " FROM " in sql and not is_whole


def _header_size(format: str, context: Context) -> Callable[[bytes], int] | None:
    """Return the function that measures a document's header, or None if documents cannot be joined."""
    if not (joinable := _JOINABLE.fullmatch(format)):
        return None
    rows = sum(map(bool, joinable.groups()))  # of names and of types
    if rows and format.upper().startswith("ROWBINARY"):
        return None if rows > 1 and context.is_on(_BINARY_TYPES) else partial(_binary_header_size, rows)
    lines = re.compile((_CSV_LINE if format.upper().startswith("CSV") else _LINE) * rows)
    return lambda data: found.end() if (found := lines.match(data)) else 0


def _binary_header_size(rows: int, data: bytes) -> int:
    reader = Reader([data])
    reader.skip_strings(rows * reader.varint())
    return reader.position
