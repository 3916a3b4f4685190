"""Mutation commands of ALTER TABLE, DELETE FROM, UPDATE, KILL MUTATION and KILL PART_MOVE_TO_SHARD."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

from clickhouse_sim.sql.query.results.answer import Answer
from clickhouse_sim.sql.query.select import Query, answer, query_of
from clickhouse_sim.sql.query.sources.server_functions import refuse_server_calls
from clickhouse_sim.sql.servers import Replica, has_table
from clickhouse_sim.sql.session.context import Context
from clickhouse_sim.sql.session.setting_rules import refuse_settings
from clickhouse_sim.sql.statements.alter.partitions import alter_sync, inactive_timeout, sync_setting
from clickhouse_sim.sql.statements.create.tables import stored_tree
from clickhouse_sim.sql.text.references import qualify, references
from replica.api.commands import KillMutation, KillPartMove, Mutate
from replica.api.errors import NotImplementedInModel, SupportIsDisabled, error_with_code
from replica.definition.expression.settings import is_function_setting
from replica.definition.sql_engine.syntax import (
    Node,
    children,
    parse,
    parse_expressions,
    settings_of,
    string_node,
    to_sql,
    walk,
)
from replica.replication.mutations.commands import PRUNING, VALIDATION_SETTINGS, is_clear, statement_of
from replica.replication.mutations.delete_mode import DELETE_SETTINGS, lightweight_update_obstacle
from replica.storage.parts.row_mask import ROW_EXISTS

_ALTER_OF_COLUMN_IS_FORBIDDEN = 524
KILL_COLUMNS = ("kill_status", "database", "table", "mutation_id", "command")
_MOVE_COLUMNS = ("kill_status", "database", "table", "task_name", "task_uuid", "part_name", "to_shard", "state")


@dataclass(frozen=True, slots=True)
class KillMutations:
    """`query` selects from system.mutations or, with `of_moves`, from system.part_moves_between_shards.

    With `test`, nothing is killed. If the condition only joins terms `column = literal` by AND, `equalities` has
    the value of each of these columns as text. For any other condition it is None.
    """

    query: Query
    test: bool
    of_moves: bool = False
    equalities: Mapping[str, str] | None = None

    @property
    def columns(self) -> tuple[str, ...]:
        return _MOVE_COLUMNS if self.of_moves else KILL_COLUMNS

    def run(self, replica: Replica) -> Answer:
        def status(database: str, table: str, name: str, task_uuid: str) -> str:
            command = (
                KillPartMove(database, table, task_uuid) if self.of_moves else KillMutation(database, table, name)
            )
            return "unknown_status" if self.test else str(replica.execute(command)[0]["kill_status"])

        rows = answer(self.query, replica).rows
        return Answer(self.columns, tuple((status(*map(str, row[:4])), *map(str, row)) for row in rows))


def parse_kill(tree: Node, context: Context) -> KillMutations:
    of_moves = tree["kill_type"] == "PartMoveToShard"
    if not of_moves and tree["kill_type"] != "Mutation":
        raise NotImplementedInModel(f"KILL {tree['kill_type'].upper()} is not supported")
    if of_moves and tree.get("sync"):
        raise NotImplementedInModel(
            "SYNC modifier is not supported for this statement: see the state in system.part_moves_between_shards"
        )
    table, columns = ("part_moves_between_shards", _MOVE_COLUMNS) if of_moves else ("mutations", KILL_COLUMNS)
    select = f"SELECT {', '.join(columns[1:])} FROM system.{table} WHERE {to_sql(tree['where_expression'])}"
    equalities = _equalities(tree["where_expression"])
    return KillMutations(query_of(parse(select), context), bool(tree.get("test")), of_moves, equalities)


def _equalities(condition: Node) -> dict[str, str] | None:
    """Return `KillMutations.equalities`. Two values for one column give None, because no row has both."""
    found: dict[str, str] = {}
    pending = [condition]
    while pending:
        term = pending.pop()
        match term["type"], term.get("name"), children(term, "arguments"):
            case "Function", "and", operands:
                pending += operands
            case "Function", "equals", [{"type": "Identifier"} as column, {"type": "Literal"} as literal]:
                value = str(literal["value"]["value"])
                if found.setdefault(column["name"], value) != value:
                    return None
            case _:
                return None
    return found


def parse_mutation(actions: Sequence[Node], name: tuple[str, str], context: Context) -> Mutate:
    """Return one mutation for the actions. ClickHouse counts CLEAR as an ALTER, which only `alter_sync` waits for."""
    sync = alter_sync(context) if all(map(is_clear, actions)) else sync_setting(context, "mutations_sync", 0)
    if not context.is_on("allow_non_metadata_alters", default=True):
        raise error_with_code(
            _ALTER_OF_COLUMN_IS_FORBIDDEN, "This ALTER rewrites data: set allow_non_metadata_alters = 1"
        )
    return replace(_mutation(actions, name, context, sync), inactive_timeout=inactive_timeout(context))


def parse_delete(tree: Node, context: Context) -> Mutate:
    """Rewrite a lightweight DELETE as InterpreterDeleteQuery.cpp does."""
    if not context.is_on("enable_lightweight_delete", default=True):
        raise SupportIsDisabled("Lightweight DELETE is disabled: set enable_lightweight_delete = 1")
    sync = sync_setting(context, "lightweight_deletes_sync", 2)
    mutation = _mutation([_update_action(tree)], context.table_of(tree), context, sync)
    asked = {name: text for name, text in context.changed_settings.items() if name in DELETE_SETTINGS}
    return replace(mutation, settings={**mutation.settings, **asked})


def parse_update(tree: Node, context: Context) -> Mutate:
    """Rewrite a lightweight UPDATE as a mutation that is awaited, since its rows must be visible when it returns."""
    if not context.is_on("enable_lightweight_update", default=True):
        raise SupportIsDisabled("Lightweight UPDATE is disabled: set enable_lightweight_update = 1")
    action = {**_update_action(tree), "update_assignments": tree["assignments"]}
    return _mutation([action], context.table_of(tree), context, sync_setting(context, "mutations_sync", 0) or 1)


def _update_action(tree: Node) -> Node:
    """Return the action that deletes the rows which a DELETE FROM or UPDATE selects."""
    (action,) = children(statement_of(f"UPDATE {ROW_EXISTS} = 0 WHERE 1"), "command_list")
    return action | {key: tree[key] for key in ("predicate", "partition", "partitions") if key in tree}


def _mutation(actions: Sequence[Node], name: tuple[str, str], context: Context, sync: int) -> Mutate:
    refuse_settings("a mutation", context.settings)
    for action in actions:
        _bind(action, name, context)
        refuse_server_calls(action)
        if any(node["type"] == "Subquery" for node in walk(action)):
            refuse_settings("a mutation with a subquery", context.settings)
    settings = {
        key: text for key, text in context.settings.items() if key in VALIDATION_SETTINGS or is_function_setting(key)
    }
    if not context.is_on(PRUNING, default=True):
        settings[PRUNING] = "0"
    return Mutate(*name, ", ".join(map(to_sql, actions)), sync, settings)


def _bind(action: Node, name: tuple[str, str], context: Context) -> None:
    """Make the action independent of the session, because it runs later and in the background."""
    for each in list(references(action, name[0])):
        if each.table_expression is None:  # `x IN table`
            each.replace(parse_expressions(f"(SELECT * FROM {to_sql(each.node)})")[0])
    qualify(action, name[0])
    for node in walk(action):
        if node["type"] == "Function" and node["name"] == "currentDatabase":
            node.clear()
            node.update(string_node(context.database))


def check_lightweight_update(update: Mutate, context: Context, server: Replica) -> None:
    """Refuse UPDATE of a table that cannot have patch parts (MergeTreeData.cpp, `supportsLightweightUpdate`).

    The table defaults of Cloud are not known.
    """
    if context.is_cloud or not has_table(server, update.database, update.table):
        return
    storage = stored_tree(server, update.database, update.table).get("storage", {})
    engine = storage.get("engine", {}).get("name", "")
    if engine.endswith("MergeTree"):
        defaults = context.profile.configured.table_defaults(is_replicated=engine.startswith("Replicated"))
        mode = engine.removeprefix("Replicated").removesuffix("MergeTree")
        obstacle = lightweight_update_obstacle(mode, {**defaults, **settings_of(storage.get("settings"))})
    elif engine in ("", "Alias", "KeeperMap"):  # the first two forward it
        return
    else:
        obstacle = f"a {engine} table has no lightweight updates"
    if obstacle:
        raise NotImplementedInModel(
            f"Lightweight updates are not supported for {update.database}.{update.table}: {obstacle}. "
            "ALTER TABLE … UPDATE runs as a mutation instead"
        )
