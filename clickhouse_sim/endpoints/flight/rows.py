"""The result of a query as `chsim sql` prints it. The engine formats the rows, apart from a `pretty` table."""

from __future__ import annotations

import re
from collections.abc import Generator, Iterable, Iterator
from contextlib import closing
from dataclasses import replace

from clickhouse_sim.client.script import Reply
from clickhouse_sim.sql.execute.progress import Summary
from clickhouse_sim.sql.query.results.answer import NO_ROWS, first_rows, row_count
from clickhouse_sim.sql.query.results.result import QueryResult
from clickhouse_sim.terminal.escaping import printable, with_surrogates_spelled, without_formula
from replica.definition.sql_engine.port import Output

_PRETTY_ROWS = 1000  # output_format_pretty_max_rows

_JSON = "JSONEachRow", {"output_format_json_array_of_rows": "0"}
_CSV = "CSVWithNames", {"output_format_csv_serialize_tuple_into_separate_columns": "0"}  # a field for each name
_VERTICAL_SETTINGS = {
    "output_format_pretty_max_rows": str(2**62),
    "output_format_pretty_grid_charset": "ASCII",  # NULL in plain letters
    "output_format_pretty_color": "0",
    "output_format_pretty_single_large_number_tip_threshold": "0",
    "output_format_pretty_named_tuples_as_json": "0",
}
_ENGINE_FORMATS: dict[str, tuple[str, dict[str, str]]] = {
    "vertical": ("Vertical", _VERTICAL_SETTINGS),
    "json": _JSON,
    "jsonl": _JSON,
    "csv": _CSV,
    "csv-safe": _CSV,
    "tsv": ("TSVWithNames", {}),
}
_CSV_TEXT = re.compile(r'"([^"]*(?:""[^"]*)*)"')  # the engine quotes everything but numbers and NULL


def replies(
    result: QueryResult, format_clause: str, output_format: str, summary: Summary
) -> Generator[tuple[Reply, bytes]]:
    """Yield the result in the format of its FORMAT clause, or else in that of `--format`, and count its rows."""
    if format_clause:
        with closing(result.formatted(format_clause)) as outputs:
            for data in _counted(outputs, summary):
                yield Reply.DATA, data
    elif output_format in _ENGINE_FORMATS:
        name, settings = _ENGINE_FORMATS[output_format]
        context = replace(result.context, settings={**result.context.settings, **settings})
        with closing(replace(result, context=context).formatted_rows(name)) as outputs:
            for data in _finished(_counted(outputs, summary), output_format):
                yield Reply.TEXT, data
        if not summary.result_rows:
            yield Reply.NOTE, NO_ROWS.encode()
    else:
        text = result.answer_text()
        summary.result_rows = row_count(text)
        yield Reply.ROWS, first_rows(text, _PRETTY_ROWS)
        if summary.result_rows > _PRETTY_ROWS:
            note = f"These are the first {_PRETTY_ROWS:,} of {summary.result_rows:,} rows."
            yield Reply.NOTE, f"{note} To see all, use --format csv.".encode()


def _counted(outputs: Iterable[Output], summary: Summary) -> Iterator[bytes]:
    for output in outputs:
        summary.result_rows += output.rows
        yield output.data


def _finished(chunks: Iterable[bytes], output_format: str) -> Iterable[bytes]:
    """Add what `--format` promises beyond the engine's format. Each chunk has whole rows."""
    match output_format:
        case "json":
            return _json_array(map(_json_lines, chunks))
        case "jsonl":
            return map(_json_lines, chunks)
        case "csv-safe":
            return map(_safe_csv, chunks)
        case "vertical":
            return (printable(chunk.decode(errors="surrogateescape")).encode() for chunk in chunks)
    return chunks


def _json_lines(data: bytes) -> bytes:
    """Make the lines valid UTF-8, and unescape slashes. The setting for that would also change `toJSONString`."""
    if b"\\/" in data:  # JSON has no raw NUL, so one can stand for an escaped backslash
        data = data.replace(b"\\\\", b"\0").replace(b"\\/", b"/").replace(b"\0", b"\\\\")
    if data.isascii():
        return data
    return with_surrogates_spelled(data.decode(errors="surrogateescape")).encode()


def _json_array(chunks: Iterable[bytes]) -> Iterator[bytes]:
    has_begun = False
    for lines in filter(None, chunks):
        yield (b",\n" if has_begun else b"[\n") + lines.rstrip(b"\n").replace(b"\n", b",\n")
        has_begun = True
    yield b"\n]\n" if has_begun else b"[\n]\n"


def _safe_csv(data: bytes) -> bytes:
    text = _CSV_TEXT.sub(lambda field: f'"{without_formula(field[1])}"', data.decode(errors="surrogateescape"))
    return text.encode(errors="surrogateescape")
