"""The statements that a Replicated database refuses, whatever the settings.

ClickHouse: DatabaseReplicated.cpp (`checkQueryValid`, `renameTable`) and the interpreters of ALTER, DROP and RENAME.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Sequence

from replica.api.commands import (
    AlterSettings,
    AlterTable,
    AttachPartition,
    Command,
    CreateAlias,
    CreateRefreshableView,
    Definition,
    DetachTable,
    DropTable,
    FetchPartition,
    ModifyQuery,
    NameCommand,
    PartitionCommand,
    RenameTable,
)
from replica.api.errors import BadArguments, IncorrectQuery, NotImplementedInModel
from replica.definition.metadata.alter_actions import is_local, parse_actions

MetadataChange = Definition | DropTable | NameCommand | AlterSettings | AlterTable | ModifyQuery

_MOVING = "Moving tables between databases is not supported for Replicated engine: use INSERT … SELECT"
_REFRESH = "Refreshable materialized views are not supported with a Replicated database: use INSERT … SELECT"
_MIXED = (
    "For Replicated databases it's not allowed to execute ALTERs of different types (replicated and non replicated) "
    "in single query: use one statement for each"
)


def on_cluster_refusal() -> IncorrectQuery:
    return IncorrectQuery("It's not initial query. ON CLUSTER is not allowed for Replicated database: remove it")


def check_replicable(
    database: str, steps: Sequence[Command], find: Callable[[tuple[str, str]], Definition | None], *, refreshes: bool
) -> None:
    """Raise unless the steps of one statement can be an entry of the database's log. See `Views` for `refreshes`."""
    if any(getattr(step, "database", "") != database for step in steps):
        raise BadArguments(f"The log of {database} takes only statements about its own tables")
    if any(isinstance(step, AttachPartition | FetchPartition) for step in steps):
        raise NotImplementedInModel("Unsupported type of ALTER query: run ATTACH and FETCH in their own statements")
    check_one_kind(steps)
    match steps[0]:
        case CreateRefreshableView() if refreshes:
            raise NotImplementedInModel(_REFRESH)
        case DetachTable(permanently=False):
            raise IncorrectQuery(
                "DETACH TABLE is not allowed for Replicated databases. Use DETACH TABLE PERMANENTLY or SYSTEM "
                "RESTART REPLICA or set database_replicated_always_detach_permanently to 1"
            )
        case DropTable(if_empty=True):
            raise NotImplementedInModel(
                "DROP IF EMPTY is not implemented for Replicated databases: count the rows first"
            )
        case RenameTable(then=RenameTable()):
            raise NotImplementedInModel(
                f"Database {database} is Replicated, it does not support renaming of multiple tables in single "
                "query: use EXCHANGE TABLES, or one statement for each"
            )
        case RenameTable() as rename if rename.to_database != database:
            raise NotImplementedInModel(_MOVING)
        case RenameTable() as rename if rename.to_table == rename.table:
            raise IncorrectQuery("Cannot rename table to itself")
        case AlterTable(table=table) if isinstance(find((database, table)), CreateAlias):
            raise NotImplementedInModel("ALTER through an Alias is not supported here: alter its target")


def check_one_kind(steps: Sequence[Command]) -> None:
    """Raise for an ALTER that could not commit in one multi."""
    if len(steps) > 1 and not all(isinstance(step, PartitionCommand) for step in steps):
        raise NotImplementedInModel(_MIXED)
    if isinstance(steps[0], AlterTable) and len(set(map(is_local, parse_actions(steps[0].actions)))) > 1:
        raise NotImplementedInModel(_MIXED)


def check_unlogged(command: Command | None, replicated: Container[str], *, refreshes: bool = True) -> None:
    """Raise if a command that does not come from a log would change a table of one of these databases."""
    if isinstance(command, RenameTable):
        if (command.database in replicated) != (command.to_database in replicated):
            raise NotImplementedInModel(_MOVING)
        check_unlogged(command.then, replicated, refreshes=refreshes)
    if refreshes and isinstance(command, CreateRefreshableView) and command.target_database in replicated:
        raise NotImplementedInModel(_REFRESH)
    if isinstance(command, MetadataChange) and command.database in replicated:
        raise on_cluster_refusal()
