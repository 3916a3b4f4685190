"""The columns of a table, and their text in the `columns` znode (`ColumnsDescription.cpp`, format version 1)."""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import astuple, dataclass, replace
from functools import cached_property

import pyarrow as pa

from replica.api.commands import ColumnDefinition
from replica.api.errors import (
    CannotParseText,
    DuplicateColumn,
    EmptyListOfColumnsPassed,
    NoSuchColumnInTable,
    NotImplementedInModel,
    UnknownFormatVersion,
)
from replica.protocol.quoting import abbreviated, backquote, did_you_mean, escape, string_literal, unescape
from replica.schema.types import DataType, Kind, nested_columns, parse_type

_VERSION_LINE = "columns format version: 1"
_COUNT_LINE = re.compile(r"(\d+) columns:")
_COLUMN_LINE = re.compile(r"`((?:[^`\\]|\\.)*)` ([^\t]+)(.*)", re.DOTALL)
_CLAUSES = re.compile(
    r"(?:\t(DEFAULT|MATERIALIZED|ALIAS|EPHEMERAL)\t([^\t]+))?(?:\tCOMMENT ([^\t]+))?"
    r"(?:\t(CODEC\([^\t]+))?(?:\t(STATISTICS\([^\t]+))?(?:\tTTL ([^\t]+))?(?:\tSETTINGS \(([^\t]+)\))?"
)


@dataclass(frozen=True, slots=True)
class Column:
    """One column. The fields after `type` are those of `ColumnDefinition`."""

    name: str
    type: DataType
    default: str | None = None
    default_kind: str = "DEFAULT"
    comment: str = ""
    codec: str = ""
    ttl: str = ""
    statistics: str = ""
    settings: str = ""

    def to_text(self) -> str:
        """Return its line in the `columns` znode, without the newline."""
        fields = (
            self.type.text,
            *(() if self.default is None else (self.default_kind, self.default)),
            self.comment and f"COMMENT {string_literal(self.comment)}",
            self.codec,
            self.statistics,
            self.ttl and f"TTL {self.ttl}",
            self.settings and f"SETTINGS ({self.settings})",
        )
        return f"{backquote(self.name)} " + "\t".join(map(escape, filter(None, fields)))

    @classmethod
    def parse(cls, line: str, *, escaped_type: bool = True) -> Column:
        """Parse a line written by `to_text`."""
        match = _COLUMN_LINE.fullmatch(line)
        if match is None:
            raise CannotParseText(f"invalid column definition: {line!r}")
        name, type_text, clauses = match.groups()
        known = _CLAUSES.fullmatch(clauses)
        if known is None:
            raise NotImplementedInModel(f"column {unescape(name)!r} has unsupported clauses: {unescape(clauses)!r}")
        kind, default, comment, codec, statistics, ttl, settings = map(unescape, known.groups(""))
        data_type = parse_type(unescape(type_text) if escaped_type else type_text)
        rest = (unescape(comment[1:-1]), codec, ttl, statistics, settings)
        return cls(unescape(name), data_type, default or None, kind or "DEFAULT", *rest)


@dataclass(frozen=True)
class TableSchema:
    """The columns of a table, in order, each name once, and its CHECK constraints as (name, expression).

    `version` and `ids` are the `metadata_version` and `column_ids` of `CreateTable`.
    Raises EmptyListOfColumnsPassed and DuplicateColumn.
    """

    columns: tuple[Column, ...]
    constraints: tuple[tuple[str, str], ...] = ()
    version: int = 0
    ids: tuple[tuple[str, str], ...] = ()

    def __post_init__(self) -> None:
        if not self.columns:
            raise EmptyListOfColumnsPassed("A table needs at least one column.")
        refuse_duplicates(self.names)

    @classmethod
    def from_definitions(
        cls, definitions: Iterable[ColumnDefinition], constraints: Iterable[tuple[str, str]] = ()
    ) -> TableSchema:
        """Build a schema from DDL, expanding each Nested column into its arrays.

        Raises like `parse_type`, and NotImplementedInModel for a Nested with a DEFAULT.
        """
        columns = tuple(column for each in definitions for column in _columns_of(each))
        return cls(columns, tuple((name, check) for name, check in constraints))

    @cached_property
    def stored(self) -> TableSchema:
        """The columns that parts hold."""
        return self._without("ALIAS", "EPHEMERAL")

    @cached_property
    def ordinary(self) -> TableSchema:
        """The columns of `SELECT *` and of an INSERT without a column list."""
        return self._without("ALIAS", "EPHEMERAL", "MATERIALIZED")

    def _without(self, *kinds: str) -> TableSchema:
        kept = tuple(column for column in self.columns if column.default_kind not in kinds)
        return self if len(kept) == len(self.columns) else replace(self, columns=kept)

    @cached_property
    def names(self) -> tuple[str, ...]:
        return tuple(column.name for column in self.columns)

    @cached_property
    def arrow_schema(self) -> pa.Schema:
        """The Arrow schema of a complete block."""
        return pa.schema([pa.field(each.name, each.type.arrow, each.type.nullable) for each in self.columns])

    @cached_property
    def _by_name(self) -> dict[str, Column]:
        return {column.name: column for column in self.columns}

    @cached_property
    def nested_siblings(self) -> tuple[tuple[str, ...], ...]:
        """The names of the arrays of each Nested column, such as `n.a` and `n.b`."""
        siblings: dict[str, list[str]] = {}
        for column in self.columns:
            parent, dot, _ = column.name.partition(".")
            if dot and column.type.kind is Kind.ARRAY:
                siblings.setdefault(parent, []).append(column.name)
        return tuple(tuple(names) for names in siblings.values())

    @cached_property
    def layout(self) -> tuple[tuple[str, str, str], ...]:
        """The name, type and id of each stored column."""
        return tuple((each.name, each.type.text, self.column_id(each.name)) for each in self.stored.columns)

    def column_id(self, name: str) -> str:
        """Return what identifies a column's data: it survives RENAME COLUMN and is not reused after DROP COLUMN."""
        return dict(self.ids).get(name, name)

    def __contains__(self, name: str) -> bool:
        return name in self._by_name

    def column(self, name: str) -> Column:
        """Return the column with this name. Raises NoSuchColumnInTable."""
        try:
            return self._by_name[name]
        except KeyError:
            raise NoSuchColumnInTable(
                f"There is no column {abbreviated(name)!r} in the table.{did_you_mean(name, self.names)}"
                f" It has {', '.join(self.names)}."
            ) from None

    def to_text(self) -> str:
        """The content of the `columns` znode."""
        lines = (_VERSION_LINE, f"{len(self.columns)} columns:", *(column.to_text() for column in self.columns))
        return "".join(f"{line}\n" for line in lines)

    @classmethod
    def parse(cls, text: str, *, escaped_types: bool = True) -> TableSchema:
        """The schema of such a text. Unlike the znode, a part's `columns.txt` does not escape its types.

        Raises UnknownFormatVersion, CannotParseText, NotImplementedInModel for an unknown clause, and
        what `parse_type` raises.
        """
        version, *rest = text.split("\n")
        if version != _VERSION_LINE:
            raise UnknownFormatVersion(f"a column list must begin with {_VERSION_LINE!r}, not {version!r}")
        count = _COUNT_LINE.fullmatch(rest[0]) if rest else None
        if count is None or rest[-1] != "" or int(count.group(1)) != len(rest) - 2:
            raise CannotParseText(f"the column count does not match the lines of {text!r}")
        return cls(tuple(Column.parse(line, escaped_type=escaped_types) for line in rest[1:-1]))


def _columns_of(definition: ColumnDefinition) -> list[Column]:
    nested = nested_columns(definition.type)
    clauses = astuple(definition)[2:]
    if nested is None:
        return [Column(definition.name, parse_type(definition.type), *clauses)]
    if definition.default is not None:
        raise NotImplementedInModel(f"DEFAULT is not supported for Nested column {definition.name!r}.")
    return [Column(f"{definition.name}.{name}", data_type, *clauses) for name, data_type in nested]


def refuse_duplicates(names: Iterable[str]) -> None:
    """Raises DuplicateColumn for the first name that comes a second time."""
    seen: set[str] = set()
    for name in names:
        if name in seen:
            raise DuplicateColumn(f"The column {name!r} is given twice.")
        seen.add(name)
