"""Bring rows that were stored under one schema of a table to another (inplaceBlockConversions.cpp)."""

from __future__ import annotations

from collections.abc import Sequence

import pyarrow as pa
import pyarrow.compute as pc

from replica.api.errors import ClickHouseError, SizesOfArraysDontMatch
from replica.definition.expression.compile import compile_expression
from replica.definition.expression.defaults import with_columns, with_inputs
from replica.definition.expression.engine_evaluator import evaluate_in_engine
from replica.definition.expression.settings import Settings
from replica.protocol.quoting import backquote, string_literal
from replica.schema.table import Column, TableSchema


def converted(
    rows: pa.Table, old: TableSchema, new: TableSchema, names: Sequence[str], settings: Settings = ()
) -> pa.Table:
    """Return the named columns of `new`, given rows with columns of `old`.

    Columns are matched by id and cast to their new type; missing ones get their default. Only the columns that are
    needed are converted. `settings` are those of the query that reads the rows. May call the SQL engine, and raises
    its errors.
    """
    conversion = _Conversion(rows, old, new, settings)
    for name in names:
        conversion.add(name)
    if not names:
        return rows.select([])
    return pa.table(conversion.block.select(names).columns, schema=pa.schema(map(new.arrow_schema.field, names)))


def unconverted(old: TableSchema, new: TableSchema) -> dict[str, str]:
    """Return the stored columns of `new` that `old` has with the same type, each with its name there."""
    names = {(key, type_text): name for name, type_text, key in old.layout}
    return {name: names[key, type_text] for name, type_text, key in new.layout if (key, type_text) in names}


def conversion_inputs(old: TableSchema, new: TableSchema, names: Sequence[str]) -> list[str]:
    """Return the columns of `old` that `converted` needs for `names`. There is at least one, to count the rows."""
    needed = set(map(new.column_id, with_inputs(new, names, given=unconverted(old, new))))
    return [name for name, _, key in old.layout if key in needed] or [old.names[0]]


def converted_insert(block: pa.Table, old: TableSchema, new: TableSchema) -> pa.Table:
    """Convert the columns that an INSERT listed, leaving out those that it can no longer list."""
    insertable = {new.column_id(c.name): c.name for c in new.columns if c.default_kind in ("DEFAULT", "EPHEMERAL")}
    names = [insertable[key] for key in map(old.column_id, block.column_names) if key in insertable]
    return converted(block, old, new, names or new.ordinary.names)


class _Conversion:
    def __init__(self, rows: pa.Table, old: TableSchema, new: TableSchema, settings: Settings) -> None:
        self._settings = settings
        by_id = {old.column_id(name): old.column(name) for name in rows.column_names}
        held = (each.name for each in new.columns if each.default_kind != "ALIAS")
        self._sources = {name: by_id[key] for name in held if (key := new.column_id(name)) in by_id}
        self._rows = rows
        self._new = new
        self.block = pa.table({"": pa.nulls(rows.num_rows)})  # an unnamed column gives it its length

    def add(self, name: str) -> None:
        if self.block.schema.get_field_index(name) < 0:
            values = self._values(self._new.column(name))
            self.block = self.block.append_column(name, values)

    def _values(self, column: Column) -> pa.ChunkedArray:
        source = self._sources.get(column.name)
        if source is None:
            return self._missing(column)
        if source.type.text == column.type.text:
            return self._rows[source.name]
        if source.type.nullable and not column.type.nullable and column.default is not None:
            sql = f"if(isNull(old), filler, CAST(assumeNotNull(old), {string_literal(column.type.text)}))"
            return self._computed(column, sql, source, self._default(column))
        return self._computed(column, "old", source)

    def _missing(self, column: Column) -> pa.ChunkedArray:
        siblings = next((names for names in self._new.nested_siblings if column.name in names), ())
        present = [name for name in siblings if name in self._sources]
        if not present:
            return self._default(column)
        self.add(present[0])  # the arrays of a Nested have equal sizes
        values = self._default(column)
        if not pc.list_value_length(values).equals(pc.list_value_length(self.block[present[0]])):
            # A merge must not store such rows, because no query could read them.
            raise SizesOfArraysDontMatch(
                f"The default of {backquote(column.name)} and the stored {backquote(present[0])} have different "
                f"lengths: run ALTER TABLE … MODIFY COLUMN {backquote(column.name)} REMOVE DEFAULT"
            )
        return values

    def _default(self, column: Column) -> pa.ChunkedArray:
        if column.default is not None:
            for name in sorted(compile_expression(column.default, self._new).columns):
                self.add(name)
        return with_columns(self.block, self._new, (column.name,), self._settings)[column.name]

    def _computed(
        self, column: Column, sql: str, source: Column, filler: pa.ChunkedArray | None = None
    ) -> pa.ChunkedArray:
        inputs = TableSchema((Column("old", source.type), Column("filler", column.type)))
        block = pa.table({"old": self._rows[source.name], **({} if filler is None else {"filler": filler})})
        try:
            return evaluate_in_engine([Column("", column.type, sql)], block, inputs)[0]
        except ClickHouseError as problem:
            raise type(problem)(
                f"Cannot convert column {backquote(column.name)} from {source.type.text} to {column.type.text}: "
                f"{problem.message}"
            ) from None
