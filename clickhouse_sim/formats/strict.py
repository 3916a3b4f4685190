"""Parse batches with the engine, refuse values that it would change, and name the row and column of an error."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator, Mapping
from contextlib import ExitStack, suppress
from dataclasses import replace
from functools import cached_property

import pyarrow as pa

from clickhouse_sim.formats.batch import Batch, Document
from clickhouse_sim.formats.blocks import cut
from clickhouse_sim.formats.column_names import Target
from clickhouse_sim.formats.columnar import Columns
from clickhouse_sim.formats.delimited import Lines
from clickhouse_sim.formats.json_rows import JsonRows
from clickhouse_sim.formats.plain_data import plain_chunks, plain_lines
from clickhouse_sim.formats.ranges import (
    INTEGERS,
    MOMENTS,
    check_values,
    checked_years,
    is_checked,
    is_random,
    unconverted,
)
from clickhouse_sim.formats.separators import SEPARATOR_ADVICE
from clickhouse_sim.formats.staging import TABLE, Staging, connect_for
from clickhouse_sim.formats.values import ValueRows
from replica.api.errors import CannotParseText, ClickHouseError, UnknownElementOfEnum, ValueIsOutOfRangeOfDataType
from replica.definition.sql_engine.rows import loads_from_arrow
from replica.protocol.quoting import abbreviated, string_literal
from replica.schema import Column, Kind, TableSchema, conform, parse_type

_SKIP_KEYS = "input_format_skip_unknown_fields"
_SKIP_TUPLE_KEYS = "input_format_json_ignore_unknown_keys_in_named_tuple"
_UNKNOWN_KEY = re.compile(r"Unknown field found while parsing \w+ format: (.*?)(: \(at row|: While exec|$)", re.S)
_UNKNOWN_TUPLE_KEY = re.compile(r"Tuple doesn't have element with name '(.*?)', enable", re.S)
_TEXT_FORMAT = re.compile(r"CSV|TSV|TSKV|TabSeparated|CustomSeparated|JSON|NDJSON|Values", re.I)
_MORE_SPELLINGS: tuple[Kind, ...] = (Kind.BOOL, Kind.TIME, Kind.FIXED_STRING, Kind.DATETIME64)
_JSON_TEXT = TableSchema((Column("row", parse_type("String")),))

_NOT_ABOUT_DATA = ("ABORTED", "TIMEOUT_EXCEEDED", "QUERY_WAS_CANCELLED", "NO_SUCH_COLUMN_IN_TABLE")
_OUT_OF_RANGE = re.compile(r"OUT_OF_|OVERFLOW|TOO_LARGE_STRING")
_UNPARSED = re.compile(r"CANNOT_(PARSE|READ)|INCORRECT_DATA|UNEXPECTED_DATA|AFTER_EOF")
_DIAGNOSTICS = re.compile(r"^Row 1: |(: +\(?at row \d|: [Ww]hile executing|\n).*", re.S)


def strict_blocks(
    batches: Iterable[Batch], target: Target, table: TableSchema, block_rows: int, settings: Mapping[str, str]
) -> Iterator[pa.Table]:
    """Yield conformed blocks of `block_rows` rows. An error comes after the complete blocks before its row."""
    with ExitStack() as stack:
        yield from cut(_Parser(target, table, settings, stack).rows(batches), block_rows)


class _Parser:
    def __init__(self, target: Target, table: TableSchema, settings: Mapping[str, str], stack: ExitStack) -> None:
        self._target, self._table, self._settings, self._stack = target, table, settings, stack
        self._has_known_keys = False

    @cached_property
    def _staging(self) -> Staging:
        """Connect on first use: a Parquet or Arrow file may not need the engine."""
        connection = self._stack.enter_context(connect_for(self._table))
        names = self._target.schema.names
        if len({name.lower() for name in names}) < len(names):
            connection.set({"input_format_column_name_matching_mode": "match_case"})
        connection.set({"date_time_overflow_behavior": "throw", **self._settings})
        return Staging(connection)

    def rows(self, batches: Iterable[Batch]) -> Iterator[pa.RecordBatch]:
        first_row = 1
        for batch in batches:
            if len(batch.rows):
                yield from self._until_error(batch, first_row)
            first_row += len(batch.rows)

    def _until_error(self, batch: Batch, first_row: int) -> Iterator[pa.RecordBatch]:
        count = len(batch.rows)
        try:
            parsed = self._parse(batch, self._target.schema)
        except ClickHouseError as error:
            if not _is_about_data(error) or isinstance(batch, Document):
                raise
            if count == 1:
                raise self._explained(batch, first_row, error) from None
        else:
            yield from parsed.to_batches()
            return
        yield from self._until_error(batch.slice(0, count // 2), first_row)
        yield from self._until_error(batch.slice(count // 2, count), first_row + count // 2)

    def _explained(self, row: Batch, number: int, error: ClickHouseError) -> ClickHouseError:
        try:
            cells = list(row.cells())
        except ClickHouseError as malformed:
            return malformed.at_row(number, malformed.message)
        for name, text, alone in cells:
            column = Column(name, self._table.column(name).type)
            try:
                self._parse(alone, TableSchema((column,)))
            except ClickHouseError as cause:
                return _value_error(number, column, text, cause, is_text=not isinstance(row, Columns))
        return _row_error(number, error)

    def _parse(self, batch: Batch, listed: TableSchema) -> pa.Table:
        if isinstance(batch, Columns):
            return self._convert(batch, listed)
        try:
            return self._parse_text(batch, listed)
        except ClickHouseError as error:
            as_text = TableSchema(tuple(self._as_text(column, batch) for column in listed.columns))
            if as_text.columns != listed.columns and _is_about_data(error) and not isinstance(batch, Document):
                with suppress(ClickHouseError):
                    texts = self._parse_text(batch, as_text)
                    _check(texts.select([c.name for c in listed.columns if c.type.kind is Kind.TIME]), listed)
                    return checked_years(conform(texts, listed), listed)
            raise

    def _as_text(self, column: Column, batch: Batch) -> Column:
        """Read as a String a column for which `conform` knows more spellings, such as a quoted Bool."""
        kinds = _MORE_SPELLINGS + ((Kind.ARRAY, Kind.MAP) if batch.format.startswith("CSV") else ())
        name = re.compile(rf"(?<!\w){re.escape(column.name)}(?!\w)")
        if column.type.kind not in kinds or any(name.search(each.default or "") for each in self._table.columns):
            return column
        data_type = string_literal(column.type.text)
        default = f"CAST({column.default}, {data_type})" if column.default else f"defaultValueOfTypeName({data_type})"
        return Column(column.name, parse_type("String").with_nullable(column.type.nullable), f"toString({default})")

    def _parse_text(self, batch: Batch, listed: TableSchema) -> pa.Table:
        data = batch.data()
        if chunks := self._plain_chunks(batch, data, listed):
            self._has_known_keys = True
            return pa.Table.from_batches(chunks)  # it has no value that the checks would refuse
        if isinstance(batch, JsonRows | Document):
            rows = self._reporting_keys(batch, data, listed)
        else:
            rows = self._staging.parse([data], batch.format, listed, self._table, batch.settings)
        may_overflow = not self._target.holds_every_value and any(is_checked(each.type) for each in listed.columns)
        if may_overflow and _TEXT_FORMAT.match(batch.format):
            _check(self._as_written(batch, data, listed), listed)
        return checked_years(rows, listed)

    def _plain_chunks(self, batch: Batch, data: bytes | memoryview, listed: TableSchema) -> list[pa.RecordBatch]:
        if isinstance(batch, Lines):
            return plain_lines(batch, listed, self._table, self._settings)
        if isinstance(batch, ValueRows | JsonRows):
            return plain_chunks(bytes(data), batch.format, listed, self._table, self._settings)
        return []

    def _convert(self, batch: Columns, listed: TableSchema) -> pa.Table:
        exact = batch.exact(listed)
        if len(exact) < len(listed.names):
            rest = batch.rows.drop_columns(list(exact))
            _check(rest, listed)
            for name, values in exact.items():  # defaults may read them
                usable = loads_from_arrow(listed.column(name).type)
                rest = rest.append_column(name, values if usable else pa.nulls(len(values)))
            rows = self._staging.parse([replace(batch, rows=rest).data()], batch.format, listed, self._table)
            exact = dict(zip(listed.names, rows.columns, strict=True)) | exact
        return checked_years(conform(pa.table({name: exact[name] for name in listed.names}), listed), listed)

    def _as_written(self, batch: Batch, data: bytes | memoryview, listed: TableSchema) -> pa.Table:
        if isinstance(batch, ValueRows) and is_random(str(data, "latin-1")):
            batch = batch.without_random_values()
            data = batch.data()
        if isinstance(batch, ValueRows) and any(t.kind is Kind.WIDE for c in listed.columns for t in c.type.walk()):
            data = batch.with_long_integers_quoted().data()
        # The engine cannot skip a Tuple that takes several fields, or a NaN in JSON.
        can_skip = not isinstance(batch, ValueRows | Document | JsonRows)
        columns = [c for c in listed.columns if not can_skip or is_checked(c.type) or c.type.kind is Kind.TUPLE]
        settings = {**batch.settings, "input_format_with_types_use_header": "0"}
        settings["input_format_json_validate_types_from_metadata"] = "0"

        def parsed(unquoted: tuple[Kind, ...]) -> pa.Table:
            schema = TableSchema(tuple(Column(each.name, unconverted(each.type, unquoted)) for each in columns))
            return self._staging.parse([data], batch.format, schema, None, settings)

        for unquoted in ((), INTEGERS):
            with suppress(ClickHouseError):
                return parsed(unquoted)
        return parsed((*INTEGERS, *MOMENTS))

    def _reporting_keys(self, batch: Batch, data: bytes | memoryview, listed: TableSchema) -> pa.Table:
        """Parse rows that name their own columns. The engine reveals an unknown name only by refusing it."""
        settings = {name: "0" for name in (_SKIP_KEYS, _SKIP_TUPLE_KEYS) if name not in self._settings}
        while True:
            try:
                rows = self._staging.parse([data], batch.format, listed, self._table, settings)
            except ClickHouseError as error:
                if (key := _UNKNOWN_TUPLE_KEY.search(error.message)) and settings.pop(_SKIP_TUPLE_KEYS, None):
                    self._target.skip_element(key[1])
                elif (key := _UNKNOWN_KEY.search(error.message)) and settings.pop(_SKIP_KEYS, None):
                    if isinstance(batch, JsonRows):
                        self._skip_unknown_keys(data)
                    else:  # which columns the data has is not known
                        self._target.skip([key[1]], self._target.schema.names)
                else:
                    raise
            else:
                self._has_known_keys = True
                return rows

    def _skip_unknown_keys(self, data: bytes | memoryview) -> None:
        """Raises NoSuchColumnInTable if no key so far is a column, and for any row as `Target.skip`."""
        self._staging.load([data], "JSONAsString", _JSON_TEXT)
        select = f"SELECT DISTINCT arraySort(arrayMap(toValidUTF8, JSONExtractKeys(row))) FROM {TABLE} ORDER BY ALL"
        # Invalid JSON has no keys here. Parsing the row again reports its error.
        lines = self._staging.connection.query(select, "JSONCompactEachRow").data.splitlines()
        rows = [keys for (keys,) in map(json.loads, lines)]
        spellings = {name: {name.lower(), name.partition(".")[0].lower()} for name in self._target.schema.names}
        known = set().union(*spellings.values())
        all_keys = sorted(set().union(*rows))
        unknown = [key for key in all_keys if key.lower() not in known]
        if unknown and unknown == all_keys and not self._has_known_keys:
            raise self._target.no_match(unknown)
        self._has_known_keys = True
        for keys in rows:
            present = {key.lower() for key in keys}
            missing = [name for name, accepted in spellings.items() if not accepted & present]
            self._target.refuse_misspelled([key for key in keys if key.lower() not in known], missing)
        self._target.skip(unknown, [])


def _check(written: pa.Table, listed: TableSchema) -> None:
    for name in written.column_names:
        try:
            check_values(written[name], listed.column(name).type)
        except ClickHouseError as error:
            raise type(error)(f"{error.message} in column {name!r}.") from None


# --- restating the engine's errors by row, column and value --------------------------------------------------


def _is_about_data(error: ClickHouseError) -> bool:
    """Return whether fewer rows might parse without the error."""
    return error.name not in _NOT_ABOUT_DATA


def _row_error(number: int, cause: ClickHouseError) -> ClickHouseError:
    return cause.at_row(number, f": {_DIAGNOSTICS.sub('', cause.message)}")


def _value_error(number: int, column: Column, text: str, cause: ClickHouseError, *, is_text: bool) -> ClickHouseError:
    data_type = column.type
    found = f": {abbreviated(repr(text)) if is_text else text} in column {column.name!r}"
    if data_type.kind is Kind.ENUM:
        return UnknownElementOfEnum.at_row(number, f"{found} is not an element of {data_type}.")
    if _OUT_OF_RANGE.search(cause.name) or (data_type.kind in INTEGERS and re.fullmatch(r"-\d+", text)):
        if data_type.range_text:
            return ValueIsOutOfRangeOfDataType.at_row(
                number, f"{found} is out of range of {data_type}: {data_type.range_text}."
            )
        return ValueIsOutOfRangeOfDataType.at_row(number, f"{found} does not fit {data_type}.")
    if _UNPARSED.search(cause.name):
        return CannotParseText.at_row(
            number, f"{found} cannot be parsed as {data_type.with_article}.{_advice(text, column)}"
        )
    return cause.at_row(number, f"{found}, which is {data_type}: {_DIAGNOSTICS.sub('', cause.message)}")


def _advice(text: str, column: Column) -> str:
    if column.type.kind in MOMENTS and re.search(r"\d", text) and not re.match(r"\d{4}\D\d\d?\D\d", text):
        return " Write dates as YYYY-MM-DD; other forms can be ambiguous."
    if (column.type.is_number or column.type.kind is Kind.DECIMAL) and re.search(r"\d[,'\s]\d", text):
        return f" {SEPARATOR_ADVICE}"
    if column.type.kind in INTEGERS and re.fullmatch(r"-?\d+\.0", text):
        return " pandas writes integers so if one is missing: convert with astype('Int64'), or use a Float column."
    return ""
