"""Which statements `readonly` and `allow_ddl` refuse (ClickHouse: ContextAccess.cpp, `checkAccessImplHelper`).

ClickHouse gives each statement the privileges that it needs, and these settings withhold whole groups of them:

| The statement needs | readonly = 1 | readonly = 2 | allow_ddl = 0 |
|---|---|---|---|
| NOTHING | | | |
| TEMPORARY | refused | | |
| WRITE | refused | refused | |
| DDL | refused | refused | refused |

A statement cannot lift these settings: see `session/constraints.py`.
"""

from __future__ import annotations

from dataclasses import replace
from enum import IntEnum

from clickhouse_sim.sql.query.select import answer
from clickhouse_sim.sql.servers import Replica, Servers
from clickhouse_sim.sql.session.session import ContextChange
from clickhouse_sim.sql.session.temporary.names import TEMPORARY_DATABASE
from clickhouse_sim.sql.statements.alter.mutations import KillMutations
from clickhouse_sim.sql.statements.alter.optimize import Optimization
from clickhouse_sim.sql.statements.create.create import DerivedCreate
from clickhouse_sim.sql.statements.insert.insert import InsertFormat, InsertSelect
from clickhouse_sim.sql.statements.kill_query import KillQueries
from clickhouse_sim.sql.statements.parse import Parsed, Statement
from clickhouse_sim.sql.statements.show.show import Question
from replica.api.commands import (
    AttachPartition,
    ControlView,
    CreateMemoryTable,
    DropDatabase,
    DropDatabaseReplica,
    DropReplica,
    DropTable,
    ReplacePartition,
    RestartReplica,
    RestoreDatabaseReplica,
    ShowCreateTable,
    SwitchAction,
    SwitchDistributedSends,
    SyncDatabaseReplica,
    SystemCommand,
)
from replica.api.commands.entities import AlterEntities, ChangeRights, CreateEntities, DropEntities
from replica.api.errors import (
    AccessDenied,
    ClickHouseError,
    QueryIsProhibited,
    Readonly,
    UnknownDatabase,
    UnknownTable,
)

_DDL_ENTITIES = (
    "FUNCTION",
    "WORKLOAD",
    "RESOURCE",
    "NAMED COLLECTION",
)  # the others, such as users, are access management


class Need(IntEnum):
    """A setting that refuses one of these also refuses the later ones."""

    NOTHING = 0
    TEMPORARY = 1
    WRITE = 2
    DDL = 3


def need_of(step: Statement, statement: Parsed) -> Need:
    """Return the group of privileges that a step needs. A kind that is not listed counts as DDL, the most."""
    match step:
        case _ if isinstance(step, Question | ContextChange | SyncDatabaseReplica):
            return Need.NOTHING
        case KillQueries():  # a user may always kill its own queries, and a server here has one user
            return Need.WRITE if statement.on_cluster else Need.NOTHING
        case CreateMemoryTable() if step.database == TEMPORARY_DATABASE:
            return Need.TEMPORARY
        case DerivedCreate() if statement.context.table_of(step.tree)[0] == TEMPORARY_DATABASE:
            return Need.TEMPORARY
        case _ if getattr(step, "database", "") == TEMPORARY_DATABASE:  # a session may change what it has created
            return Need.NOTHING
        case InsertFormat() | InsertSelect() | Optimization():
            return Need.WRITE
        case AttachPartition() | ReplacePartition(replace=False):  # they only add rows, so INSERT is enough
            return Need.WRITE
        case _ if isinstance(step, SystemCommand | DropDatabaseReplica | RestoreDatabaseReplica):
            return Need.WRITE
        case CreateEntities() | AlterEntities() | DropEntities() if step.keyword not in _DDL_ENTITIES:
            return Need.WRITE
        case ChangeRights():
            return Need.WRITE
    return Need.DDL


def permitted(statement: Parsed, servers: Servers, *, is_http_get: bool = False) -> Parsed:
    """Return the statement without the steps that ClickHouse would skip.

    Raises Readonly, QueryIsProhibited and AccessDenied.
    """
    if statement.is_permitted:
        return statement
    if statement.on_cluster and not statement.context.is_on("allow_distributed_ddl", default=True):
        raise QueryIsProhibited("Distributed DDL queries are prohibited: set allow_distributed_ddl = 1")
    # Only SYSTEM statements that have nothing to do here, such as FLUSH LOGS, have no step.
    if not statement.steps and (error := _refusal(Need.WRITE, statement, is_http_get)):
        raise error
    steps = []
    for step in statement.steps:
        error = _refusal(need_of(step, statement), statement, is_http_get)
        if error is None:
            steps.append(step)
        elif statement.on_cluster:  # the initiator checks the privilege without looking at any table
            raise error
        else:
            with servers.connect(servers.local()) as replica:
                steps += _without_privilege(step, statement, replica, error)
    return replace(statement, steps=steps, is_permitted=True)


def _refusal(need: Need, statement: Parsed, is_http_get: bool) -> ClickHouseError | None:
    context = statement.context
    if need is Need.NOTHING:
        return None
    if context.has_fixed_settings or (need >= Need.WRITE and context.is_on("readonly")):
        return Readonly("Cannot execute query in readonly mode")
    if need >= Need.WRITE and is_http_get:  # HTTPHandler.cpp sets readonly = 2
        return Readonly(
            "Cannot execute query in readonly mode. For queries over HTTP, method GET implies readonly: use POST"
        )
    if need is Need.DDL and not context.is_on("allow_ddl", default=True):
        return QueryIsProhibited("Cannot execute query. DDL queries are prohibited")
    return None


def _without_privilege(
    step: Statement, statement: Parsed, replica: Replica, error: ClickHouseError
) -> list[Statement]:
    """Return what remains of a step that lacks its privilege, or raise `error`.

    ClickHouse checks these statements table by table, and not before they start. Some then skip or report the table.
    """
    match step:
        case SwitchAction() | SwitchDistributedSends() | RestartReplica() | ControlView() if not step.table:
            statement.context.warn("The statement has no effect: in readonly mode, it skips every table.")
            return []
        case DropTable(if_exists=True) | DropDatabase(if_exists=True):
            try:
                replica.execute(ShowCreateTable(step.database, getattr(step, "table", "")))
            except (UnknownTable, UnknownDatabase):
                return []
        case DropReplica(database="", zookeeper_path=""):
            raise AccessDenied(f"Not enough permissions to drop the replica in all databases. {error.message}")
        case KillMutations():
            if not step.test and answer(step.query, replica).rows:
                raise AccessDenied(f"Not allowed to kill mutation. {error.message}")
            return [step]
    raise error
