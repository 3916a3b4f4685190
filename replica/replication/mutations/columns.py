"""Apply commands to a part, reading and writing only the columns that each needs. Every call may block.

ClickHouse: MutationsInterpreter.cpp, `prepare`; MutateTask.cpp.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

import pyarrow as pa

from replica.definition.expression.defaults import with_inputs
from replica.definition.metadata.table_structure import TableStructure
from replica.replication.mutations.commands import MutationCommand
from replica.replication.mutations.rows import RowMutator, dependents
from replica.storage.parts.expiry import changes_expiry, ttl_inputs
from replica.storage.parts.part_draft import PartDraft
from replica.storage.parts.row_mask import ROW_EXISTS, existing, has_mask


class PartMutator:
    """`is_affected` once a command has changed the draft, and `recalculates` once its TTL times are out of date."""

    def __init__(self, draft: PartDraft, structure: TableStructure, mutator: RowMutator) -> None:
        self._draft = draft
        self._structure = structure
        self._schema = structure.schema
        self._mutator = mutator
        self.is_affected = False
        self.recalculates = False

    def apply(self, command: MutationCommand) -> None:
        """Raises the errors of the expressions.

        Other commands do nothing here: indices and projections are not stored, and a draft has the current columns.
        """
        draft, schema = self._draft, self._schema
        match command.kind:
            case "UPDATE":
                assigned = {name for name, _ in command.assignments}
                self._change(command, assigned, (dependents(schema, assigned) - draft.absent) | assigned)
            case "CLEAR_COLUMN":
                cleared = set(command.cleared_among(draft.schema.stored.names))
                self._change(command, cleared, dependents(schema, cleared) - draft.absent - cleared)
            case "MATERIALIZE_COLUMN" if schema.column(command.column).default_kind == "MATERIALIZED":
                self._change(command, {command.column}, {command.column})
            case "MATERIALIZE_COLUMN" if command.column in draft.absent:
                draft.write(draft.rows([command.column]))
            case "DELETE":
                self._delete(command)
            case "APPLY_DELETED_MASK":
                self._apply_mask()
            case "REWRITE_PARTS":
                self._apply_mask()
                draft.replace_rows(self._all_rows())
            case "MATERIALIZE_TTL":
                self.recalculates = True

    def _change(self, command: MutationCommand, targets: set[str], written: set[str]) -> None:
        """Run a command that keeps every row. It names `targets`, and gives new values to the columns `written`."""
        draft, structure = self._draft, self._structure
        mutator, before = self._narrowed([*command.columns_read(self._schema), *targets, *written])
        after = mutator.apply(command, before)
        if after is before:
            return
        self.is_affected = True
        of_ttl = ttl_inputs(structure)
        timed = draft.rows(of_ttl) if of_ttl & (targets | written) else None
        draft.write(after.select([name for name in after.column_names if name in written]))
        draft.clear(targets - written)
        if timed is not None:
            self.recalculates |= changes_expiry(structure, timed, draft.rows(of_ttl))

    def _delete(self, command: MutationCommand) -> None:
        mutator, rows = self._narrowed(command.columns_read(self._schema))
        deleted = mutator.deleted(command, rows)
        if deleted.any():
            self.is_affected = True
            self._draft.replace_rows(existing(self._all_rows(), self._schema).filter(~deleted))

    def _apply_mask(self) -> None:
        if ROW_EXISTS in self._schema or not has_mask(mask := self._draft.rows([ROW_EXISTS]), self._schema):
            return
        self.is_affected = True
        if mask[ROW_EXISTS].to_numpy().all():
            self._draft.drop_mask()
        else:
            self._draft.replace_rows(existing(self._all_rows(), self._schema))

    def _narrowed(self, names: Iterable[str]) -> tuple[RowMutator, pa.Table]:
        """Return a mutator and rows for a table that has only these columns, the mask, and what they depend on.

        An expression that needs any other column fails, where the table's own schema would give it a default.
        """
        schema = self._schema
        needed = with_inputs(schema, [name for name in (*names, ROW_EXISTS) if name in schema])
        if needed.isdisjoint(schema.stored.names):  # one column must give the rows their number
            needed |= with_inputs(schema, schema.stored.names[:1])
        narrow = replace(
            schema, columns=tuple(each for each in schema.columns if each.name in needed), constraints=()
        )
        return replace(self._mutator, schema=narrow), self._draft.rows({*needed, ROW_EXISTS})

    def _all_rows(self) -> pa.Table:
        return self._draft.rows(self._draft.schema.names)
