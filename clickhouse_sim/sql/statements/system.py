"""SYSTEM statements. They are never passed on to the SQL engine."""

from __future__ import annotations

import re
from dataclasses import replace

from clickhouse_sim.sql.session.context import Context, name_at
from clickhouse_sim.sql.session.query_settings import (
    INSERT_SETTINGS,
    amount,
    checked_settings,
    insert_options,
    view_settings,
)
from replica.api.commands import (
    Action,
    ControlView,
    DropDatabaseReplica,
    DropReplica,
    FlushAsyncInserts,
    FlushDistributed,
    ReloadDictionaries,
    RestartReplica,
    RestoreDatabaseReplica,
    RestoreReplica,
    SwitchAction,
    SwitchDistributedSends,
    SyncDatabaseReplica,
    SyncMode,
    SyncReplica,
    SystemCommand,
    ViewAction,
)
from replica.api.commands.databases import DatabaseLogCommand
from replica.api.errors import BadArguments, NotImplementedInModel, SqlSyntaxError
from replica.definition.sql_engine.syntax import Node, settings_of

# There are no caches or other disks, and logs are not buffered.
_NOTHING_TO_DO = re.compile(r"FLUSH LOGS|(CLEAR|DROP) [A-Z ]*CACHES?|(STOP|START) MOVES")
_SUPPORTED = "STOP, START, or SYNC, RESTART, RESTORE or DROP REPLICA, or FLUSH DISTRIBUTED or ASYNC INSERT QUEUE"


def parse_system(tree: Node, context: Context) -> list[SystemCommand | DatabaseLogCommand]:
    """Return the command, or none if the statement has nothing to do here. Raises NotImplementedInModel."""
    kind = tree["query_type"].replace("_", " ")
    return [] if _NOTHING_TO_DO.fullmatch(kind) else [_command(kind, tree, context)]


def _command(kind: str, tree: Node, context: Context) -> SystemCommand | DatabaseLogCommand:
    database, table = context.table_of(tree)
    match kind.split(" ", 1):
        case [verb, "VIEW" | "VIEWS"] if verb in list(ViewAction):
            return ControlView(ViewAction(verb), database if table else "", table)
        case ["STOP" | "START" as verb, "DISTRIBUTED SENDS"]:
            return SwitchDistributedSends(verb == "STOP", database if table else "", table)
        case ["FLUSH", "DISTRIBUTED"]:
            changed = checked_settings(settings_of(tree.get("query_settings")))
            options = insert_options({name: text for name, text in changed.items() if name in INSERT_SETTINGS})
            return FlushDistributed(
                database, table, replace(options, view_settings=view_settings(changed)), (*changed,)
            )
        case ["STOP" | "START" as verb, action]:
            if action not in list(Action) or tree.get("volume"):
                raise NotImplementedInModel(f"SYSTEM {kind}: supported actions are {', '.join(Action)}, for tables")
            return SwitchAction(Action(action), verb == "STOP", database if table else "", table)
        case ["DROP", "REPLICA"]:
            if tree.get("zk_name", "default") != "default":
                raise NotImplementedInModel("Auxiliary ZooKeepers are not supported: remove the name from ZKPATH")
            if not (table or any(map(tree.get, ("database", "replica_zk_path", "is_drop_whole_replica")))):
                raise BadArguments("ZKPATH needs the path of a table")
            database = database if table else name_at(tree, "database")
            return DropReplica(database, table, tree.get("replica", ""), tree.get("replica_zk_path", ""))
        case ["SYNC", "DATABASE REPLICA"]:
            is_strict = tree.get("sync_replica_mode") == "STRICT"
            return SyncDatabaseReplica(database, is_strict, amount(context.settings.get("receive_timeout", "0")))
        case ["DROP", "DATABASE REPLICA"]:
            return _drop_database_replica(tree)
        case ["RESTORE", "DATABASE REPLICA"]:
            return RestoreDatabaseReplica(database)
        case ["RELOAD", "DICTIONARY" | "DICTIONARIES"]:
            return ReloadDictionaries(database, table)
        case ["RESTART", "REPLICAS"]:
            return RestartReplica("", "")
        case ["SYNC" | "RESTART" | "RESTORE", "REPLICA"] if not table:
            raise SqlSyntaxError(f"SYSTEM {kind} needs the name of a table")
        case ["SYNC", "REPLICA"]:
            mode = SyncMode(tree.get("sync_replica_mode", "DEFAULT"))
            timeout = amount(context.settings.get("receive_timeout", "0"))
            return SyncReplica(database, table, mode, timeout, tuple(tree.get("src_replicas", ())))
        case ["RESTART", "REPLICA"]:
            return RestartReplica(database, table)
        case ["RESTORE", "REPLICA"]:
            return RestoreReplica(database, table)
        case ["FLUSH", "ASYNC INSERT QUEUE"]:
            return FlushAsyncInserts(tuple(map(context.table_of, tree.get("tables", ()))))
    raise NotImplementedInModel(f"SYSTEM {kind} is not supported; use SYSTEM {_SUPPORTED}")


def _drop_database_replica(tree: Node) -> DropDatabaseReplica:
    if tree.get("with_tables"):
        raise NotImplementedInModel("WITH TABLES is not supported: omit it, and also run SYSTEM DROP REPLICA")
    if tree.get("zk_name", "default") != "default":
        raise NotImplementedInModel("Auxiliary ZooKeepers are not supported: remove the name from ZKPATH")
    if not any(map(tree.get, ("database", "replica_zk_path", "is_drop_whole_replica"))):
        raise BadArguments("ZKPATH needs the path of a database")
    if not tree.get("replica"):
        raise BadArguments("Replica name is empty")
    name = f"{tree['shard']}|{tree['replica']}" if tree.get("shard") else tree["replica"]
    return DropDatabaseReplica(name, name_at(tree, "database"), tree.get("replica_zk_path", ""))
