"""What an ALTER makes of a Memory, Null, Distributed or special table or of a view. All functions block."""

from __future__ import annotations

from dataclasses import replace

from replica.api.commands import (
    DECLARED_ENGINES,
    UNKNOWN_COLUMNS,
    AlterTable,
    CreateDistributed,
    CreateMemoryTable,
    CreatePlainView,
    CreateSpecialTable,
    CreateView,
)
from replica.api.errors import NotImplementedInModel, UnknownIdentifier
from replica.definition.metadata.alter_actions import (
    SQL_SECURITY,
    changes_settings,
    former_names,
    is_local,
    refuse_invoker,
)
from replica.definition.metadata.clauses import engine_name
from replica.definition.metadata.table_structure import compile_schema
from replica.definition.sql_engine.syntax import Node, children, parse, walk
from replica.replication.alter.plan import actions_of, applied, next_column_ids
from replica.schema import TableSchema

Described = CreateDistributed | CreateView | CreatePlainView


def altered_memory(
    old: CreateMemoryTable, schema: TableSchema, command: AlterTable
) -> tuple[CreateMemoryTable, TableSchema]:
    """Raises ClickHouse's error for an invalid statement."""
    actions = actions_of(command)
    has_no_rows = engine_name(old) in ("Merge", *DECLARED_ENGINES) and old.columns != UNKNOWN_COLUMNS
    for action in actions:
        of_column = has_no_rows and action["command_type"].endswith("_COLUMN")
        if changes_settings(action) or (isinstance(old, CreateSpecialTable) and not (of_column or is_local(action))):
            raise _unsupported(action, old)
        if engine_name(old) == "Dictionary" and action["command_type"] != "MODIFY_COMMENT":
            raise _unsupported(action, old)
    new, _ = applied(old, actions, command.settings)
    ids = next_column_ids(schema, former_names(schema.names, actions))
    return new, replace(compile_schema(new), version=schema.version + 1, ids=ids)


def altered_description(old: Described, command: AlterTable) -> Described:
    """Change the columns of a Distributed table, or the comments of a view. Raises as `altered_memory`.

    The SQL SECURITY of a view has no effect, because nothing checks a right.
    """
    actions = actions_of(command)
    for action in actions:
        if isinstance(old, CreateView):
            refuse_invoker(action)
        of_column = isinstance(old, CreateDistributed) and action["command_type"].endswith("_COLUMN")
        if changes_settings(action) or not (of_column or is_local(action)):
            raise _unsupported(action, old)
    if not isinstance(old, CreateDistributed):
        actions = [each for each in actions if each["command_type"] != SQL_SECURITY]
    stand_in = CreateMemoryTable(old.database, old.table, old.columns, comment=old.comment)
    new, _ = applied(stand_in, actions, command.settings)
    if isinstance(old, CreateDistributed):
        gone = {each.name for each in old.columns} - {each.name for each in new.columns}
        if needed := gone & _sharding_columns(old):
            raise UnknownIdentifier(f"Column {min(needed)} is in the sharding key: replace the Distributed table")
    return replace(old, columns=new.columns, comment=new.comment)


def _sharding_columns(table: CreateDistributed) -> set[str]:
    engine = parse(f"CREATE TABLE t ENGINE = {table.engine_full}")["storage"]["engine"]
    keys = children(engine, "arguments")[3:4]
    return {node["name"] for key in keys for node in walk(key) if node["type"] == "Identifier"}


def _unsupported(action: Node, definition: Described | CreateMemoryTable) -> NotImplementedInModel:
    return NotImplementedInModel(
        f"Alter of type '{action['command_type']}' is not supported by storage {engine_name(definition)}"
    )
