"""Write an ON CLUSTER statement so that it means the same on every host (executeDDLQueryOnCluster.cpp)."""

from __future__ import annotations

from collections.abc import Callable

from clickhouse_sim.access.redaction import HIDDEN
from clickhouse_sim.sql.query.columns import select_columns
from clickhouse_sim.sql.servers import Replica
from clickhouse_sim.sql.session.context import Context, name_at
from clickhouse_sim.sql.statements.create.create import DerivedCreate
from clickhouse_sim.sql.statements.create.entities import without_values
from clickhouse_sim.sql.statements.create.tables import copy_structure, set_columns
from clickhouse_sim.sql.statements.parse import Parsed
from clickhouse_sim.sql.text.lexer import tokens
from clickhouse_sim.sql.text.references import identifier
from replica.api.errors import NotImplementedInModel, UnknownFormatVersion
from replica.definition.metadata.alter_actions import changes_settings, is_local
from replica.definition.sql_engine.syntax import Node, children, copied, name_parts, to_sql
from replica.protocol.quoting import backquote_if_needed

DATABASE_SETTING = "database"
PEERS_SETTING = "wait_for_peers"  # see `AlterTable`. ClickHouse has no such wait, so its clients never get it.
_NEWEST_VERSION = 7


def queued_texts(parsed: Parsed, cluster: str, server: Replica, new_uuid: Callable[[], object]) -> list[str]:
    """Return the text of each task: usually one. `cluster` has no macros. Raises ClickHouseError."""
    context, tree = parsed.context, {**copied(parsed.tree), "cluster": cluster}
    if tree["type"] == "EntityQuery":
        return [_entity_text(tree["text"], cluster, context.user)]
    if tree["type"] == "CreateQuery" and not tree.get("attach"):
        if isinstance(step := parsed.steps[0], DerivedCreate):
            _complete(tree, step, server)
        if not tree.get("uuid"):
            tree.update(uuid=str(new_uuid()), has_uuid=True, has_uuid_clause=True)
    add_database(tree, context)
    actions = children(tree, "command_list")
    if not context.profile.ddl_on_cluster:
        _refuse_unsupported(actions)
    elif (unlogged := list(filter(_is_unlogged, actions))) and not all(map(is_local, actions)):
        # One replica of each shard runs the ALTER, but `chsim sql` changes settings and comments on all.
        return [to_sql(tree), to_sql({**tree, "command_list": {**tree["command_list"], "children": unlogged}})]
    return [to_sql(tree)]


def queued_settings(context: Context, *, waits_for_peers: bool = False) -> tuple[dict[str, str], int]:
    """Return the settings and the format version of the entry. Raises UnknownFormatVersion."""
    text = context.settings.get("distributed_ddl_entry_format_version", "5")
    if not text.isdecimal() or not 1 <= (version := int(text)) <= _NEWEST_VERSION:
        raise UnknownFormatVersion(f"distributed_ddl_entry_format_version must be 1 to {_NEWEST_VERSION}, not {text}")
    settings = dict(context.profile.settings) if context.profile.ddl_on_cluster else {}
    settings = {**settings, **context.settings} if version > 1 else {}
    if context.database != "default":
        settings[DATABASE_SETTING] = context.database  # for the names in expressions and engine arguments
    if waits_for_peers:
        settings[PEERS_SETTING] = "1"
    return settings, 2 if version == 3 or (version == 1 and settings) else version


def _complete(tree: Node, step: DerivedCreate, server: Replica) -> None:
    """Take the structure from the initiator's tables, which the other hosts need not have."""
    is_view = tree.get("is_ordinary_view") or tree.get("is_materialized_view")
    if tree.get("as_table"):
        copy_structure(tree, step.context, server)
        tree.pop("as_database", None)
        del tree["as_table"]
    elif "select" in tree and not is_view and not children(tree.get("columns_list", {}), "columns"):
        set_columns(tree, select_columns(to_sql(step.tree["select"]), step.context, server))
    if elements := {key: value for key, value in tree.pop("columns_list", {}).items() if value != {}}:
        tree["columns_list"] = {"type": "Columns definition", **elements}


def add_database(tree: Node, context: Context) -> None:
    """Qualify the tables that the statement acts on, for those who read the queue."""
    places = [(tree, ""), *((each, side) for each in tree.get("elements", ()) for side in ("from_", "to_"))]
    for node, prefix in places:
        if name_at(node, f"{prefix}table") and not name_at(node, f"{prefix}database"):
            if isinstance(node[f"{prefix}table"], str):
                node[f"{prefix}database"] = context.database
                node[f"{prefix}database_ast"] = identifier(context.database)
            else:
                node[f"{prefix}database"] = identifier(context.database)
    for each in children(tree, "database_and_tables"):
        each.update(identifier(*[context.database, *name_parts(each)][-2:]), type=each["type"])


def _is_unlogged(action: Node) -> bool:
    return changes_settings(action) or action["command_type"] == "MODIFY_COMMENT"


def _refuse_unsupported(actions: list[Node]) -> None:
    for action in actions:
        if action["command_type"] in ("ATTACH_PARTITION", "FETCH_PARTITION"):
            raise NotImplementedInModel(
                "Unsupported type of ALTER query: ClickHouse runs neither ATTACH nor FETCH of parts "
                "ON CLUSTER. Run it on one replica of each shard"
            )


def _entity_text(text: str, cluster: str, user: str) -> str:
    """The secrets of users and named collections have no effect, so they are not stored in the coordinator."""
    pieces, position, previous = [], 0, ["", ""]
    for token in tokens(text):
        word = token[0]
        if previous == ["ON", "CLUSTER"]:
            word = backquote_if_needed(cluster)
        elif word == "CURRENT_USER":
            word = backquote_if_needed(user)
        elif word[0] == "'" and previous[1] in ("BY", "SALT"):
            word = f"'{HIDDEN}'"
        pieces += [text[position : token.start()], word]
        position, previous = token.end(), [previous[1], token[0]]
    text = "".join(pieces) + text[position:]
    return without_values(text) if text.split()[1:3] == ["NAMED", "COLLECTION"] else text
