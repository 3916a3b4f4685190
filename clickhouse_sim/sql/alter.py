"""ALTER TABLE and TRUNCATE TABLE."""

from __future__ import annotations

from itertools import groupby

from clickhouse_sim.sql.alter_definition import parse_definition_change, parse_modify_query
from clickhouse_sim.sql.alter_partition import alter_sync, parse_partition_action
from clickhouse_sim.sql.context import Context
from clickhouse_sim.sql.mutations import parse_mutation
from replica.api.commands import Command, DropPartition
from replica.api.errors import NotImplementedInModel
from replica.metadata.alter_actions import changes_definition
from replica.mutations.commands import is_mutation
from replica.sql_engine.syntax import Node, children


def parse_alter(tree: Node, context: Context) -> list[Command]:
    """Return the commands to run, in order. Raises NotImplementedInModel and BadArguments."""
    if tree["alter_object"] != "TABLE":
        raise NotImplementedInModel(f"ALTER {tree['alter_object']}: only ALTER TABLE is supported")
    name = context.table_of(tree)
    commands: list[Command] = []
    runs = groupby(children(tree, "command_list"), lambda action: (is_mutation(action), changes_definition(action)))
    for (mutates, redefines), actions in runs:
        if mutates:
            commands.append(parse_mutation(list(actions), name, context))
        elif redefines:
            commands += parse_definition_change(list(actions), name, context)
        else:
            commands += [_command(action, name, context) for action in actions]
    return commands


def _command(action: Node, name: tuple[str, str], context: Context) -> Command:
    if action["command_type"] == "MODIFY_QUERY":
        return parse_modify_query(action, name, context)
    if command := parse_partition_action(action, name, context):
        return command
    raise NotImplementedInModel(f"ALTER TABLE … {action['command_type'].replace('_', ' ')} is not supported")


def parse_truncate(tree: Node, context: Context) -> DropPartition:
    database, table = context.table_of(tree)
    if not table:
        raise NotImplementedInModel("TRUNCATE DATABASE is not supported: use TRUNCATE TABLE for each table")
    return DropPartition(database, table, alter_sync=alter_sync(context))
