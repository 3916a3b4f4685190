"""Apply one command to rows (ClickHouse: MutationsInterpreter.cpp). Every call may block."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

import numpy as np
import pyarrow as pa

from replica.api.errors import ClickHouseError, NotImplementedInModel
from replica.definition.expression.compile import compile_expression
from replica.definition.expression.defaults import complete, with_columns
from replica.protocol.part_name import PartName
from replica.replication.mutations.commands import MutationCommand
from replica.replication.state.scan import virtual_values
from replica.schema import Column, DataType, TableSchema, conform, parse_type
from replica.schema.virtual_columns import VIRTUAL_COLUMNS
from replica.storage.parts.row_mask import MASK, ROW_EXISTS, existing, has_mask, schema_of
from replica.storage.runtime.environment import OtherTables, QueryEngine

_CONDITION = parse_type("Nullable(Bool)")
_SOURCE = ("default", "__mutated")
_RESULT = "__result"


def dependents(schema: TableSchema, changed: Iterable[str]) -> set[str]:
    """Return the MATERIALIZED columns that are changed or read a changed one, unless they need an EPHEMERAL one."""
    stale = set(changed)
    ephemeral = {each.name for each in schema.columns if each.default_kind == "EPHEMERAL"}
    reads = {
        each.name: compile_expression(each.default, schema).columns
        for each in schema.columns
        if each.default is not None and each.default_kind in ("MATERIALIZED", "ALIAS")
    }
    while more := {name for name, read in reads.items() if read & stale and not read & ephemeral} - stale:
        stale |= more
    return {name for name in stale if name in reads and name in schema.stored}


@dataclass(frozen=True, slots=True)
class RowMutator:
    """Mutates the rows of one part. `others` are the tables that subqueries read."""

    schema: TableSchema
    part: PartName
    engine: QueryEngine | None
    others: OtherTables

    def apply(self, command: MutationCommand, rows: pa.Table) -> pa.Table:
        """Return the new rows, in the same order. Raises the errors of the expressions.

        `rows` and the result may have a mask. A command whose WHERE matches only masked rows changes nothing
        (`isStorageTouchedByMutations`). Otherwise UPDATE also changes masked rows, and DELETE removes them.
        """
        match command.kind:
            case "DELETE":
                deleted = self.deleted(command, rows)
                return existing(rows, self.schema).filter(~deleted) if deleted.any() else rows
            case "APPLY_DELETED_MASK" | "REWRITE_PARTS":
                return existing(rows, self.schema)
            case "UPDATE":
                return self._update(command, rows)
            case "CLEAR_COLUMN":
                return self._clear(rows, command.cleared_among(rows.column_names))
            case "MATERIALIZE_COLUMN" if self.schema.column(command.column).default_kind == "MATERIALIZED":
                return self._complete(rows.drop_columns([command.column]))
        # Indices and projections are not stored, and reading a part has converted it to the current columns.
        return rows

    def deleted(self, command: MutationCommand, rows: pa.Table) -> np.ndarray:
        """Return, for each row that is not masked, whether a DELETE removes it."""
        return self._matches(command, self._existing_inputs(command, rows))

    def _update(self, command: MutationCommand, rows: pa.Table) -> pa.Table:
        if has_mask(rows, self.schema) and not self._matches(command, self._existing_inputs(command, rows)).any():
            return rows
        inputs = self._inputs(command, rows)
        matches = self._matches(command, inputs)
        if rows.num_rows and not matches.any():
            return rows
        # Only matching rows are evaluated, so WHERE can guard against errors such as a division by zero.
        matching = inputs.filter(matches)
        positions = np.where(matches, rows.num_rows + np.cumsum(matches) - 1, np.arange(rows.num_rows))
        columns = {name: inputs[name] for name in rows.column_names}
        for name, expression in command.assignments:
            data_type = self._readable.column(name).type
            values = self._evaluate(command, expression, data_type, matching)
            columns[name] = pa.chunked_array([*inputs[name].chunks, *values.chunks], data_type.arrow).take(positions)
        rows = self._with_dependents(pa.table(columns), dict(command.assignments))
        for names in self.schema.nested_siblings:
            if any(name in names for name, _ in command.assignments):
                conform(rows.select([name for name in names if name in columns]), self.schema)  # checks array sizes
        return rows

    def _clear(self, rows: pa.Table, names: list[str]) -> pa.Table:
        return self._with_dependents(self._complete(rows.drop_columns(names)), names)

    def _complete(self, rows: pa.Table) -> pa.Table:
        return complete(rows, schema_of(rows, self.schema))

    def _with_dependents(self, rows: pa.Table, changed: Iterable[str]) -> pa.Table:
        stale = dependents(self.schema, changed)
        return self._complete(rows.drop_columns([name for name in rows.column_names if name in stale]))

    @property
    def _readable(self) -> TableSchema:
        virtual = (each for each in (*VIRTUAL_COLUMNS, MASK) if each.name not in self.schema)
        return TableSchema((*self.schema.columns, *virtual))

    def _inputs(self, command: MutationCommand, rows: pa.Table) -> pa.Table:
        for column in VIRTUAL_COLUMNS:
            if column.name in command.identifiers and column.name not in self.schema:
                rows = rows.append_column(column.name, virtual_values(column, self.part, rows.num_rows))
        readable = self._readable
        return with_columns(rows, readable, (ROW_EXISTS, *sorted(command.identifiers & set(readable.names))))

    def _existing_inputs(self, command: MutationCommand, rows: pa.Table) -> pa.Table:
        inputs = self._inputs(command, rows)
        return inputs.filter(rows[ROW_EXISTS].to_numpy() != 0) if has_mask(rows, self.schema) else inputs

    def _matches(self, command: MutationCommand, inputs: pa.Table) -> np.ndarray:
        return np.asarray(self._evaluate(command, command.predicate, _CONDITION, inputs).fill_null(False).to_numpy())

    def _evaluate(self, command: MutationCommand, sql: str, data_type: DataType, inputs: pa.Table) -> pa.ChunkedArray:
        readable = self._readable
        if not command.has_subquery:
            schema = TableSchema((*readable.columns, Column(_RESULT, data_type, sql)))
            try:
                return with_columns(inputs, schema, (_RESULT,))[_RESULT]
            except ClickHouseError as problem:
                raise type(problem)(problem.message.removesuffix(f": in the default of column {_RESULT!r}")) from None
        if self.engine is None:
            raise NotImplementedInModel("This server has no query engine, so a mutation cannot have a subquery")
        schema = TableSchema(tuple(Column(name, readable.column(name).type) for name in inputs.column_names))
        target = TableSchema((Column(_RESULT, data_type),))
        select = f"SELECT CAST(({sql}) AS {data_type.text}) AS {_RESULT} FROM {_SOURCE[1]} SETTINGS max_threads = 1"
        return conform(self.engine.select(select, _SOURCE, inputs, schema, target, self.others), target)[_RESULT]
