"""ALTER TABLE and TRUNCATE TABLE."""

from __future__ import annotations

from itertools import groupby

from clickhouse_sim.sql.alter_partition import alter_sync, parse_partition_action
from clickhouse_sim.sql.context import Context
from clickhouse_sim.sql.mutations import parse_mutation
from replica.api.commands import AlterCommand, AlterSettings, Command, DropPartition, PartitionCommand
from replica.api.errors import BadArguments, NotImplementedInModel
from replica.mutations.commands import is_mutation
from replica.sql_engine.syntax import Node, children, settings_of


def parse_alter(tree: Node, context: Context) -> list[Command]:
    """Return the commands to run, in order. Raises NotImplementedInModel and BadArguments."""
    if tree["alter_object"] != "TABLE":
        raise NotImplementedInModel(f"ALTER {tree['alter_object']}: only ALTER TABLE is supported")
    name = context.table_of(tree)
    commands: list[Command] = []
    for mutates, actions in groupby(children(tree, "command_list"), is_mutation):
        if mutates:
            commands.append(parse_mutation(list(actions), name, context))
        else:
            commands += [_command(action, name, context) for action in actions]
    return commands


def _command(action: Node, name: tuple[str, str], context: Context) -> AlterCommand | PartitionCommand:
    match action["command_type"]:
        case "MODIFY_SETTING":
            changes = action["settings_changes"]
            return AlterSettings(*name, settings_of(changes), tuple(changes.get("default_settings", ())))
        case "RESET_SETTING":
            reset = tuple(each["name"] for each in children(action, "settings_resets"))
            if twice := [each for each in reset if reset.count(each) > 1]:
                raise BadArguments(f"setting {twice[0]} is given twice")
            return AlterSettings(*name, reset=reset)
    if command := parse_partition_action(action, name, context):
        return command
    raise NotImplementedInModel(f"ALTER TABLE … {action['command_type'].replace('_', ' ')} is not supported")


def parse_truncate(tree: Node, context: Context) -> DropPartition:
    database, table = context.table_of(tree)
    if not table:
        raise NotImplementedInModel("TRUNCATE DATABASE is not supported: use TRUNCATE TABLE for each table")
    return DropPartition(database, table, alter_sync=alter_sync(context))
