"""ALTER TABLE, TRUNCATE TABLE, and CREATE INDEX and DROP INDEX, which are other spellings of ALTER."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from itertools import groupby

from clickhouse_sim.sql.servers import Replica, has_table
from clickhouse_sim.sql.session.context import Context
from clickhouse_sim.sql.statements.alter.mutations import parse_mutation
from clickhouse_sim.sql.statements.alter.partitions import alter_sync, inactive_timeout, parse_partition_action
from clickhouse_sim.sql.statements.create.refresh import parse_refresh
from clickhouse_sim.sql.statements.create.tables import (
    apply_column_settings,
    qualify_lookups,
    refuse_session_zone,
    stored_tree,
    validation_settings,
)
from clickhouse_sim.sql.statements.create.views import check_view_select, source_tables
from clickhouse_sim.sql.text.references import qualify
from replica.api.commands import AlterSettings, AlterTable, Command, DropPartition, ModifyQuery, ModifyRefresh
from replica.api.errors import IncorrectQuery, NotImplementedInModel
from replica.definition.metadata.alter_actions import (
    changes_definition,
    changes_settings,
    is_local,
    parse_actions,
    settings_change,
)
from replica.definition.metadata.table_syntax import text_at
from replica.definition.sql_engine.syntax import Node, children, parse, to_sql
from replica.replication.mutations.commands import is_clear, is_mutation


def parse_alter(tree: Node, context: Context) -> list[Command]:
    """Return the commands to run, in order. Raises NotImplementedInModel and BadArguments."""
    if tree["alter_object"] != "TABLE":
        raise NotImplementedInModel(f"ALTER {tree['alter_object']}: only ALTER TABLE is supported")
    name = context.table_of(tree)
    commands: list[Command] = []
    runs = groupby(
        children(tree, "command_list"),
        lambda action: (is_mutation(action), changes_definition(action), is_clear(action)),
    )
    for (mutates, redefines, _), actions in runs:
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
    if action["command_type"] == "MODIFY_REFRESH":
        return ModifyRefresh(*name, parse_refresh(action["refresh"], name[0]))
    if command := parse_partition_action(action, name, context):
        return command
    raise NotImplementedInModel(f"ALTER TABLE … {action['command_type'].replace('_', ' ')} is not supported")


def parse_truncate(tree: Node, context: Context) -> DropPartition:
    database, table = context.table_of(tree)
    if not table:
        raise NotImplementedInModel("TRUNCATE DATABASE is not supported: use TRUNCATE TABLE for each table")
    return DropPartition(database, table, alter_sync=alter_sync(context), inactive_timeout=inactive_timeout(context))


def parse_definition_change(
    actions: Sequence[Node], name: tuple[str, str], context: Context
) -> list[AlterTable | AlterSettings]:
    """Return the commands for consecutive actions that change a definition."""
    if len(actions) == 1 and changes_settings(actions[0]):
        return [settings_change(actions[0], *name)]
    columns = [action["col_decl"] for action in actions if "col_decl" in action]
    apply_column_settings(columns, context)
    qualify_lookups(columns, context)
    refuse_session_zone(((column["name"], text_at(column, "data_type")) for column in columns), context)
    command = AlterTable(
        *name,
        tuple(map(to_sql, actions)),
        validation_settings(context),
        alter_sync(context),
        inactive_timeout=inactive_timeout(context),
    )
    unlogged = [each for each in actions if changes_settings(each) or each["command_type"] == "MODIFY_COMMENT"]
    if context.profile.ddl_on_cluster and unlogged and not all(map(is_local, actions)):
        return [command, replace(command, actions=tuple(map(to_sql, unlogged)))]  # for the other replicas
    return [command]


def is_logged(command: AlterTable) -> bool:
    """Whether a replicated table passes the command on through its log."""
    return not all(map(is_local, parse_actions(command.actions)))


def parse_modify_query(action: Node, name: tuple[str, str], context: Context) -> ModifyQuery:
    qualify(action["select"], context.database)
    source, *joined = source_tables(action, context)
    return ModifyQuery(*name, *source, to_sql(action["select"]), tuple(joined))


def parse_index_statement(tree: Node, context: Context) -> list[AlterTable | AlterSettings]:
    """CREATE INDEX and DROP INDEX (InterpreterCreateIndexQuery.cpp)."""
    if tree["type"] == "DropIndexQuery":
        # IF EXISTS refers to the index, so it must not excuse a missing table.
        action = "DROP INDEX IF EXISTS" if tree.pop("if_exists") else "DROP INDEX"
        text = f"{action} {to_sql(tree['index_name'])}"
    elif tree["unique"] and not context.is_on("create_index_ignore_unique"):
        raise NotImplementedInModel("CREATE UNIQUE INDEX is not supported: set create_index_ignore_unique = 1")
    elif "index_type" in tree["index_decl"]:
        index = to_sql({**tree["index_decl"], "part_of_create_index_query": False})
        action = "ADD INDEX IF NOT EXISTS" if tree["if_not_exists"] else "ADD INDEX"
        text = f"{action} {index}"
    elif context.is_on("allow_create_index_without_type"):
        return []
    else:
        raise IncorrectQuery("CREATE INDEX needs a TYPE: add one, or set allow_create_index_without_type = 1")
    return parse_definition_change(parse_actions([text]), context.table_of(tree), context)


def check_modify_query(command: ModifyQuery, server: Replica) -> None:
    """Refuse a SELECT that only a refreshable view may have."""
    name = (command.database, command.table)
    if has_table(server, *name) and "refresh_strategy" not in stored_tree(server, *name):
        check_view_select(parse(command.select))
