"""The other client of the fault `live-insert`: choose rows like those that a table has, and insert them."""

from __future__ import annotations

import http.client
import re
import uuid
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from datetime import datetime, timedelta
from pathlib import Path

from clickhouse_sim.client.http import HttpClient, split_url
from clickhouse_sim.sql.query.sources.sources import GivenSource
from clickhouse_sim.sql.text.references import TableName
from clickhouse_sim.verify.history.live_rows import LiveRows, quoted_name
from clickhouse_sim.verify.history.tables import Definitions, Roles
from clickhouse_sim.verify.reading.connection import QUERY_SECONDS, error_in, literals
from clickhouse_sim.verify.reading.expected_file import read_expected
from clickhouse_sim.verify.reading.inputs import as_usage_error
from clickhouse_sim.verify.reading.rows import read_rows, types_of
from clickhouse_sim.verify.statements.typical_rows import typical_rows
from replica.api.commands import ColumnDefinition
from replica.api.errors import BadArguments, ClickHouseError, NetworkError
from replica.protocol.quoting import unescape
from replica.schema import TableSchema

# A correct writer waits for its rows and repeats its token. An old release lacks some of these.
_SETTINGS = {
    "async_insert": "0",
    "insert_distributed_sync": "1",
    "distributed_foreground_insert": "1",
    "insert_deduplication_token": "chsim-live-insert",
    "input_format_skip_unknown_fields": "1",
}
_OPEN_SECONDS = 3600.0  # the insert can stay open for the whole program
_READ_ROWS = 1000
_SAMPLE_ROWS = 6  # each may need runs of its own
_FIRST_MADE_UP = 50  # after the numbers of the rows that verify has put into the table itself
_MOST_GIVEN_ROWS = 20
_BASE_TYPE = re.compile(r"(?:LowCardinality\(|Nullable\(|SimpleAggregateFunction\(\w+, *)*([A-Za-z]+)")
# The types of a column that can get a new value. A filter is less likely to depend on the first ones.
_KEY_TYPES = ("UUID", "UInt", "Int", "DateTime", "String", "Date")
_NULL = r"\N"


class LiveWriter:
    """Connects to the servers that a run's variables name."""

    def __init__(self, environment: Mapping[str, str]) -> None:
        self._environment = environment

    def sample(self, table: str) -> LiveRows:
        """Return the first rows of a table. Raises BadOptions."""
        with as_usage_error(f"--live {table}"):
            known = self._query(0, f"SELECT name FROM system.settings WHERE name IN {literals(_SETTINGS)}", {})
            sql = f"SELECT * FROM {quoted_name(table)} LIMIT {_READ_ROWS} FORMAT TSVWithNamesAndTypes"
            names, types, *rows = (tuple(line.split("\t")) for line in self._query(0, sql, {}).split("\n")[:-1])
        columns = dict(zip(map(unescape, names), map(unescape, types), strict=True))
        return LiveRows(table, columns, tuple(sorted(rows)), {name: _SETTINGS[name] for name in known.split()})

    def insert(self, live: LiveRows, server: int) -> str:
        """Return the error, or an empty string."""
        lines = [live.statement, *map("\t".join, [tuple(live.types), *live.rows]), ""]
        try:
            self._query(server, "\n".join(lines), live.settings, _OPEN_SECONDS)
        except ClickHouseError as error:
            return f"{error.message} ({error.name})"
        return ""

    def _query(self, server: int, sql: str, settings: Mapping[str, str], seconds: float = QUERY_SECONDS) -> str:
        variables = self._environment
        _, host, port = split_url(variables["CLICKHOUSE_URLS"].split(",")[server])
        user, password = variables.get("CLICKHOUSE_USER", ""), variables.get("CLICKHOUSE_PASSWORD", "")
        client = HttpClient(host=host, port=port or 80, is_secure=False, user=user, password=password)
        try:
            status, _, body = client.execute(sql, settings, seconds)
        except (OSError, http.client.HTTPException) as problem:
            raise NetworkError(f"No response: {problem}") from None
        if status != http.HTTPStatus.OK:
            raise error_in(body) or NetworkError(f"HTTP status {status}")
        return body.decode(errors="surrogateescape")


def rows_of_file(sample: LiveRows, path: Path) -> LiveRows:
    """Return the rows of `--live TABLE=FILE`. Raises BadOptions."""
    with as_usage_error(f"--live {sample.table}={path}"):
        columns = TableSchema.from_definitions(ColumnDefinition(*column) for column in sample.types.items())
        block, schema = read_expected(path, columns)
        if not 0 < block.num_rows <= _MOST_GIVEN_ROWS:
            raise BadArguments(f"it has {block.num_rows:,} rows. Give 1 to {_MOST_GIVEN_ROWS}, one of each kind")
        name = TableName(*sample.table.split(".", 1))
        rows = read_rows(GivenSource({name: (block, schema)}), name, schema, Roles(), final=False)
    return replace(sample, types=types_of(schema), rows=tuple(rows))


def made_up_rows(sample: LiveRows, definitions: Definitions) -> LiveRows:
    """Return a plain row for a table that has none to sample, and one for the filter of each view."""
    rows = [first for first, *_ in typical_rows(sample.table, definitions, _FIRST_MADE_UP)][:_MOST_GIVEN_ROWS]
    types = {name: text for name, text in sample.types.items() if rows and all(name in row for row in rows)}
    return replace(sample, types=types, rows=tuple(tuple(_field(row[name]) for name in types) for row in rows))


def _field(literal: str) -> str:
    """Convert from Values to TabSeparated, which has the same escapes and nested values."""
    if literal == "NULL":
        return _NULL
    return literal[1:-1] if literal.startswith("'") else literal


def rows_like(sample: LiveRows, keys: Iterable[Sequence[str]], further: Sequence[str] = ()) -> LiveRows:
    """Return varied rows of the sample, which must have some.

    Each gets a new value in one column of each of the sorting `keys`. The others stay, because filters and
    joins may depend on them. With `further` columns, each row comes a second time, with new values in those too.
    """
    changeable, changed = changeable_columns(sample), set[str]()
    for key in keys:
        if changed.isdisjoint(key):
            changed.update([name for name in changeable if name in key][:1])
    taken, rows = _values(sample), []
    for columns in [changed, {*changed, *further}] if further else [changed]:
        for model in _varied(sample.rows):
            row = dict(zip(sample.types, model, strict=True))
            for name in columns:
                row[name] = _unused_value(_base_type(sample.types[name]), row[name], taken[name])
                taken[name].add(row[name])
            rows.append(tuple(row.values()))
    return replace(sample, rows=tuple(rows))


def changeable_columns(sample: LiveRows) -> list[str]:
    """Return those that can get a new value. The first have the most values, and are the likeliest to be ids."""
    values, types = _values(sample), {name: _base_type(text) for name, text in sample.types.items()}
    usable = [name for name in values if types[name] in _KEY_TYPES]
    return sorted(usable, key=lambda name: (-len(values[name]), _KEY_TYPES.index(types[name])))


def _values(sample: LiveRows) -> dict[str, set[str]]:
    return dict(zip(sample.types, map(set, zip(*sample.rows, strict=True)), strict=False))


def _varied(rows: Sequence[tuple[str, ...]]) -> list[tuple[str, ...]]:
    """Choose again and again the row with the most values that no chosen one has."""
    chosen: list[tuple[str, ...]] = []
    seen: set[tuple[int, str]] = set()
    for _ in range(min(_SAMPLE_ROWS, len(set(rows)))):
        others = (row for row in reversed(rows) if row not in chosen)
        chosen.append(max(others, key=lambda row: len(set(enumerate(row)) - seen)))
        seen.update(enumerate(chosen[-1]))
    return chosen


def _base_type(type_text: str) -> str:
    found = _BASE_TYPE.match(type_text)
    return found[1] if found else ""


def _unused_value(base_type: str, value: str, taken: set[str]) -> str:
    while value in taken and value != _NULL:
        if base_type == "UUID":
            value = str(uuid.uuid5(uuid.NAMESPACE_OID, value))
        elif base_type == "String":
            value += "1"
        elif base_type == "Date":
            value = str(datetime.fromisoformat(value).date() + timedelta(days=1))
        elif base_type == "DateTime":
            seconds, point, fraction = value.partition(".")
            value = f"{datetime.fromisoformat(seconds) + timedelta(seconds=1)}{point}{fraction}"
        else:
            value = str(max(int(number) for number in taken - {_NULL}) + 1)
    return value
