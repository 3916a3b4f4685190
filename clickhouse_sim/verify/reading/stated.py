"""Read the files, tables and queries that the user named in `--expect`, `--assert` and `--until`."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from numbers import Number
from pathlib import Path
from typing import Protocol

from clickhouse_sim.access.redaction import redacted
from clickhouse_sim.sql.query.sources.sources import GivenSource
from clickhouse_sim.sql.text.references import TableName
from clickhouse_sim.verify.history.tables import Answer, Contents, Roles, Stated, Tables, resolved_name
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.options.errors import BadOptions
from clickhouse_sim.verify.reading.expected_file import file_format, read_expected
from clickhouse_sim.verify.reading.inputs import as_usage_error
from clickhouse_sim.verify.reading.rows import read_rows
from replica.api import errors
from replica.api.errors import BadArguments, ClickHouseError
from replica.definition.sql_engine.syntax import Node, children, copied, parse, to_sql, walk
from replica.protocol.plurals import counted
from replica.protocol.quoting import abbreviated
from replica.schema import TableSchema

ONE_SELECT = "it must be one SELECT, such as SELECT count() = uniqExact(id) FROM events"

_NOT_READY = (
    errors.UnknownTable,
    errors.UnknownDatabase,
    errors.TableIsDropped,
    errors.TableIsReadOnly,
    errors.TableIsBeingRestarted,
    errors.ReplicaIsNotInQuorum,
    errors.NetworkError,
    errors.KeeperException,
    errors.Aborted,
)

_RunQuery = Callable[[str], Sequence[object]]
"""Returns the values of all rows, one row after the other. Raises ClickHouseError."""
_CONNECTIVES = ("and", "or", "xor", "not")
_COMPARISONS = (
    *("equals", "notEquals", "less", "lessOrEquals", "greater", "greaterOrEquals", "isNotDistinctFrom"),
    *("like", "notLike", "ilike", "notILike", "match", "startsWith", "endsWith"),
    *("isNull", "isNotNull", "empty", "notEmpty", "has", "hasAll", "hasAny"),
)
_MEMBERSHIPS = ("in", "notIn", "globalIn", "globalNotIn")  # the right side is a set, which cannot be selected
_OPERAND_WIDTH = 60


class Reader(Protocol):
    """Settled servers. `read` collects the tables behind the names that `contents` and `values` have used."""

    read: set[str]

    def names(self) -> Iterable[TableName]: ...

    def schema(self, name: TableName) -> TableSchema:
        """Return the table's columns, with the type of its result in place of each aggregate state."""

    def behind(self, name: TableName, columns: TableSchema) -> set[str]:
        """Return the tables that store the rows of a table or view."""

    def contents(self, name: TableName, wanted: Contents) -> Contents:
        """Return the wanted columns. A missing table is empty."""

    def replicas_for(self, sql: str) -> Sequence[str]:
        """Return the replicas on which an assertion must hold."""

    def values(self, sql: str, replica: str) -> Sequence[object]: ...


def check_options(options: Options, check_query: Callable[[str], object]) -> None:
    """Raise BadOptions for the mistakes that show without a run. `check_query` raises ClickHouseError."""
    for table, path in options.expect.items():
        with as_usage_error(f"--expect {table}={path}"):
            file_format(path)
            if not path.is_file():
                raise BadArguments("there is no such file")
    for sql in options.assertions:
        with as_usage_error(_option(sql)):
            check_query(sql)


def read_stated(reader: Reader, options: Options, tables: Tables, first: Stated | None) -> Stated:
    """Read the values for `--expect` and `--assert`. `first` is the result for the first run, with the parsed files.

    In the first run, a file, table or query that cannot be used raises BadOptions. In a later run a fault is to
    blame, so the error is recorded.
    """
    if not (options.expect or options.assertions):
        return Stated()
    files = first.files if first else _read_files(reader, options, tables)
    found, unreadable = {}, {}
    for parts, wanted in files.items():
        name = TableName(*parts)
        try:
            found[parts] = reader.contents(name, wanted)
        except ClickHouseError as error:
            if first is None:
                raise BadOptions(f"--expect {name}: {error.message}") from None
            unreadable[parts] = f"{error.message} ({error.name})"
    answers = [
        (_shown(sql), [_answer(sql, reader, replica, is_first=first is None) for replica in reader.replicas_for(sql)])
        for sql in options.assertions
    ]
    stated = {*map(".".join, files), *map(tables.shown, reader.read), *(first.tables if first else ())}
    return Stated(files, found, unreadable, answers, frozenset(stated))


def _read_files(reader: Reader, options: Options, tables: Tables) -> dict[tuple[str, str], Contents]:
    known = {str(name): name for name in reader.names() if not name.table.startswith(".inner")}
    keys = {}
    for given, key in options.keys.items():
        with suppress(BadOptions):  # `resolved_keys` reports it
            keys[tables.shown(resolved_name("--key", given, known))] = key
    files = {}
    for given, path in options.expect.items():
        name = known[resolved_name("--expect", given, known)]
        with as_usage_error(f"--expect {given}={path}"):
            if (parts := (name.database, name.table)) in files:
                raise BadArguments(f"there is already a file for {name}. Put all its rows into one")
            files[parts] = _read_file(reader, name, path, keys.get(tables.shown(str(name))), tables)
    return files


def _read_file(reader: Reader, name: TableName, path: Path, key: Sequence[str] | None, tables: Tables) -> Contents:
    rows, schema = read_expected(path, reader.schema(name))
    stored = map(tables.shown, reader.behind(name, schema))
    behind = [tables.contents[table] for table in stored if table in tables.contents]
    roles = Roles(sums=any(table.roles.sums for table in behind))
    wanted = read_rows(GivenSource({name: (rows, schema)}), name, schema, roles, final=False)
    contents = Contents(schema.names, {"": wanted}, roles)
    if key is None or any(table.unmerged for table in behind):  # a merging table shows a loss only in other columns
        return contents
    if not (compared := tuple(column for column in schema.names if column in key)):
        raise BadArguments("the file has none of the columns of the table's --key")
    return contents.projected(compared)


def _answer(sql: str, reader: Reader, replica: str, *, is_first: bool) -> Answer:
    """Run the query of an assertion on one replica."""
    try:
        values = reader.values(sql, replica)
        if other := [value for value in values if value not in (0, 1, None)]:
            raise BadArguments(
                f"it returns {abbreviated(str(other[0]), 40)} instead of true or false. "
                "Select a condition, such as count() = 4"
            )
    except ClickHouseError as error:
        if is_first:
            raise BadOptions(f"{_option(sql)}: {error.message}") from None
        return Answer(replica, error=error.message)
    # The tables are gone by the time the run is judged, so the operands must be read now.
    operands = "" if all(values) else _seen_values(sql, partial(reader.values, replica=replica))
    return Answer(replica, frozenset(values), operands)


def is_reached(run_query: Callable[[], Iterable[Sequence[object]]]) -> bool:
    """Return True if the query of `--until` is true. Raises BadOptions unless its error may go away."""
    try:
        values = [value for row in run_query() for value in row]
    except ClickHouseError as error:
        if error.code in (passing.code for passing in _NOT_READY):
            return False
        raise invalid_goal(error) from None
    if not all(value is None or isinstance(value, Number) for value in values):
        raise BadOptions("--until must return a condition, such as SELECT uniqExact(id) >= 100 FROM events")
    return bool(values) and all(values)


def invalid_goal(error: ClickHouseError) -> BadOptions:
    return BadOptions(f"Cannot run the query of --until: {redacted(error.message)} ({error.name})")


def _shown(sql: str) -> str:
    return abbreviated(" ".join(redacted(sql).split()))


def _option(sql: str) -> str:
    return f"--assert {_shown(sql)!r}"


def _seen_values(sql: str, run_query: _RunQuery) -> str:
    """Describe the values behind a false assertion: for `SELECT sum(amount) = 600 FROM totals`, the sum.

    They come from the first row that is not true. Return "" if they cannot be selected.
    """
    with suppress(ClickHouseError):
        tree = parse(sql)
        for select in children(tree, "list_of_selects"):
            if select["type"] == "SelectQuery" and (found := _in_select(select, run_query)):
                return found
    return ""


def _in_select(select: Node, run_query: _RunQuery) -> str:
    """Select the operands beside the conditions, so that both come from the same rows and aliases stay defined."""
    conditions = children(select, "select")
    keys = [key for key in children(select, "group_by") if key["type"] in ("Identifier", "Function")]
    nodes = [*keys, *(operand for condition in conditions for operand in _operands(condition))]
    operands = {node.get("alias") or to_sql(node): node for node in nodes}
    if not operands or any(node["type"].endswith(("Asterisk", "Matcher")) for node in conditions):
        return ""
    extended = copied(select)
    extended["select"]["children"] += map(_as_text, operands.values())
    values, width = run_query(to_sql(extended)), len(conditions) + len(operands)
    rows = [values[start : start + width] for start in range(0, len(values), width)]
    false = [row[len(conditions) :] for row in rows if not all(row[: len(conditions)])]
    if not false:
        return ""
    text = ", ".join(
        f"`{_shown_value(name)}` is {_shown_value(value)}" for name, value in zip(operands, false[0], strict=True)
    )
    return f"{text}, in the first of {counted(len(false), 'such row')}" if false[1:] else text


def _operands(condition: Node) -> Iterator[Node]:
    """Yield what a condition compares, apart from constants. Any other expression is its own operand."""
    name = condition["name"] if condition["type"] == "Function" else ""
    arguments = children(condition, "arguments")
    if name in _CONNECTIVES:
        for argument in arguments:
            yield from _operands(argument)
        return
    compared = [condition]
    if name in _COMPARISONS:
        compared = arguments
    elif name in _MEMBERSHIPS:
        compared = arguments[:1]
    yield from (node for node in compared if not _is_literal(node))


def _is_literal(node: Node) -> bool:
    parts = (part for part in walk(node) if part["type"] not in ("Literal", "ExpressionList"))
    return all(part["type"] == "Function" and part["name"] in ("array", "tuple", "negate") for part in parts)


def _as_text(operand: Node) -> Node:
    """Wrap an operand in toString. The server formats the value, so that it reads the same on both backends."""
    return {"type": "Function", "name": "toString", "arguments": {"type": "ExpressionList", "children": [operand]}}


def _shown_value(value: object) -> str:
    if value is None:
        return "NULL"
    return abbreviated(" ".join(redacted(str(value)).split()), _OPERAND_WIDTH) or "empty"
