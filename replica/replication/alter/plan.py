"""Work out what an ALTER makes of a definition, without changing anything. All functions block."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import TypeVar

from replica.api.commands import AlterTable, CreateTable, TableDefinition
from replica.api.errors import BadArguments, NotImplementedInModel
from replica.definition.metadata.alter_actions import (
    SQL_SECURITY,
    changes_definition,
    changes_settings,
    former_names,
    is_local,
    parse_actions,
    settings_change,
)
from replica.definition.metadata.alter_settings import altered
from replica.definition.metadata.create_statement import canonical
from replica.definition.metadata.shadow_table import SHADOW, run_on_shadow
from replica.definition.metadata.table_structure import TableStructure
from replica.definition.sql_engine.syntax import Node, to_sql
from replica.schema import TableSchema
from replica.schema.types.depth import check_depth

_T = TypeVar("_T", bound=TableDefinition)


@dataclass(frozen=True, slots=True)
class AlterPlan:
    """The new definition of a table, and the commands of the mutation that rewrites its parts, if any.

    A local plan keeps the metadata version. `vacated` are the columns that are dropped or renamed.
    """

    definition: CreateTable
    structure: TableStructure
    is_local: bool
    mutation: tuple[str, ...]
    vacated: frozenset[str]
    partitions: Sequence[str] | None = None  # those of the mutation, if not all


def plan_alter(old: CreateTable, structure: TableStructure, command: AlterTable) -> AlterPlan:
    """Raises ClickHouse's error for an invalid statement."""
    actions, schema = actions_of(command), structure.schema
    if old.log_engine and (refused := [each["command_type"] for each in actions if not is_local(each)]):
        raise NotImplementedInModel(f"Alter of type '{refused[0]}' is not supported by storage {old.log_engine}")
    new = replace(canonical(old, structure), settings=old.settings)
    for action in filter(changes_settings, actions):
        new = altered(new, settings_change(action, old.database, old.table))
    new, mutation = applied(new, [each for each in actions if not changes_settings(each)], command.settings)
    local, former = all(map(is_local, actions)), former_names(schema.names, actions)
    new = replace(
        new,
        # Partition ids and the immutable lines of the metadata znode depend on the stored spelling.
        partition_by=old.partition_by,
        metadata_version=old.metadata_version + (not local),
        column_ids=next_column_ids(schema, former),
    )
    compiled = TableStructure.from_definition(new)
    for column in set(compiled.schema.columns) - set(schema.columns):
        check_depth(column.type)
    vacated = frozenset(name for name in schema.names if former.get(name) != name)
    return AlterPlan(new, compiled, local, mutation, vacated)


def actions_of(command: AlterTable) -> list[Node]:
    """Raises SqlSyntaxError, and BadArguments for a mutation or partition command."""
    actions = parse_actions(command.actions)
    if not actions or not all(map(changes_definition, actions)):
        raise BadArguments("AlterTable takes one or more actions that change the table's definition")
    return actions


def applied(definition: _T, actions: Sequence[Node], settings: Mapping[str, str]) -> tuple[_T, tuple[str, ...]]:
    """Return the definition after the actions, and the commands of their mutation."""
    if any(each["command_type"] == SQL_SECURITY for each in actions):
        raise NotImplementedInModel(f"MODIFY SQL SECURITY needs a view, but {definition.table} is a table")
    statement = f"ALTER TABLE {SHADOW} {', '.join(map(to_sql, actions))}" if actions else ""
    return run_on_shadow(definition, statement, settings)


def next_column_ids(schema: TableSchema, former: Mapping[str, str]) -> tuple[tuple[str, str], ...]:
    """A renamed column keeps its id. A vacated name gets a new one, for the next column that is given the name."""
    ids = dict(schema.ids)
    # The NUL keeps such an id apart from the names of other columns.
    ids.update({name: f"{name}\0{schema.version + 1}" for name in schema.names if name not in former})
    ids.update({name: schema.column_id(old) for name, old in former.items()})
    return tuple(sorted((name, key) for name, key in ids.items() if name != key))
