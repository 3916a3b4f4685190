"""The replicated tables that must have started before a request can run. See `Startup`.

A function returns their ZooKeeper paths, or None for all tables, which is the answer for any request not listed here.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from replica.api.commands import (
    AlterSettings,
    AlterTable,
    CheckTable,
    Command,
    CreateDatabase,
    CreateRefreshableView,
    Definition,
    DropTable,
    FetchPartition,
    FlushAsyncInserts,
    FlushDistributed,
    ListParts,
    MovePartToShard,
    Mutate,
    OptimizeTable,
    PartitionCommand,
    ProbeTable,
    Question,
    RenameTable,
    ReplicateDdl,
    SwitchAction,
    SyncDatabaseReplica,
    SyncReplica,
)
from replica.api.commands.entities import EntityCommand
from replica.server.engines.replicated_merge_tree import known_znodes
from replica.server.engines.views import Forwarder, Name, Views

_FROM_CATALOG_AND_DISK = frozenset(
    ("columns", "databases", "declarations", "macros", "parts", "processes", "tables", "user_defined_functions")
)
_OnNamedTables = (
    AlterSettings
    | AlterTable
    | CheckTable
    | Definition
    | DropTable
    | FlushDistributed
    | Mutate
    | OptimizeTable
    | PartitionCommand
    | ProbeTable
    | RenameTable
    | SwitchAction
    | SyncReplica
)


def needed_by_command(command: Command, views: Views, macros: Mapping[str, str]) -> set[str] | None:
    match command:
        case (
            CreateRefreshableView()
            | FetchPartition()
            | ListParts(sequential_consistency=True)
            | MovePartToShard()
            | RenameTable(then=RenameTable())
            | SwitchAction(table="")
        ):
            return None
        case ReplicateDdl() | SyncDatabaseReplica():  # each command in the log asks for its own
            return set()
        case _ if isinstance(command, _OnNamedTables):
            names = [
                (getattr(command, f"{prefix}database", ""), getattr(command, f"{prefix}table", ""))
                for prefix in ("", "from_", "to_", "target_")
            ]
            joined = known_znodes(command, dict(macros)) if isinstance(command, Definition) else None
            return needed_by_write(names, views, macros) | ({joined.table.root} if joined else set())
    return set() if isinstance(command, Question | CreateDatabase | EntityCommand | FlushAsyncInserts) else None


def needed_by_write(names: Iterable[Name], views: Views, macros: Mapping[str, str]) -> set[str]:
    """Include the targets of these names and of their materialized views, at any depth."""
    waiting, definitions = list(names), {}
    while waiting:
        if (name := waiting.pop()) not in definitions and (found := views.find(name)):
            definitions[name] = found
            waiting += [(each.database, each.table) for each in views.fed_by(name)]
            waiting += [(found.target_database, found.target_table)] if isinstance(found, Forwarder) else []
    return {znodes.table.root for each in definitions.values() if (znodes := known_znodes(each, dict(macros)))}


def needed_by_scan(system_table: str, *, sequential_consistency: bool) -> set[str] | None:
    """`system_table` is empty for any other table, whose rows are on the disk."""
    return None if sequential_consistency or system_table not in ("", *_FROM_CATALOG_AND_DISK) else set()
