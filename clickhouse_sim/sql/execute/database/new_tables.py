"""The settings that decide which tables a Replicated database accepts.

ClickHouse: InterpreterCreateQuery.cpp, registerStorageMergeTree.cpp and DatabaseReplicated.cpp (`checkTableEngine`).
"""

from __future__ import annotations

import re
from dataclasses import replace

from clickhouse_sim.sql.session.context import Context
from replica.api.commands import CreateTable, CreateView, Definition
from replica.api.errors import BadArguments, IncorrectQuery, SupportIsDisabled, UnknownStorage
from replica.cluster.database.metadata import is_replicated
from replica.definition.metadata.clauses import engine_name
from replica.definition.metadata.table_syntax import DEFAULT_REPLICA_NAME, DEFAULT_ZOOKEEPER_PATH

_UUID = "database_replicated_allow_explicit_uuid"
_ARGUMENTS = "database_replicated_allow_replicated_engine_arguments"
_OF_SERVER = re.compile(r"\{(?!(database|table|uuid)\})[\w-]+\}")


def accepted(definition: Definition, context: Context) -> Definition:
    """Return the definition as the database takes it. Raises ClickHouse's refusals."""
    if definition.uuid and not context.is_on(_UUID):
        raise BadArguments(
            f"It's not allowed to explicitly specify UUIDs for tables in Replicated databases, see {_UUID}"
        )
    if context.effective_settings.get(_UUID) == "2":
        definition = replace(definition, uuid="")
    if isinstance(definition, CreateView) and isinstance(definition.inner, CreateTable):
        return replace(definition, inner=_accepted_table(definition.inner, context))
    if isinstance(definition, CreateTable):
        return _accepted_table(definition, context)
    if engine_name(definition) in ("Join", "Set"):
        _check_local_storage(context)
    return definition


def check_fill(definition: Definition, is_replicated_storage: bool, context: Context) -> None:
    """Every replica runs the SELECT, so a replicated table would get its rows several times."""
    if not is_replicated_storage:
        return
    if not isinstance(definition, CreateView):
        raise SupportIsDisabled(
            "CREATE AS SELECT is not supported with Replicated databases. Use CREATE … EMPTY AS SELECT, then INSERT"
        )
    if not context.is_on("database_replicated_allow_heavy_create"):
        raise SupportIsDisabled(
            "CREATE with POPULATE is not supported with Replicated databases. Use separate CREATE and INSERT "
            "statements, or set database_replicated_allow_heavy_create"
        )


def _accepted_table(table: CreateTable, context: Context) -> CreateTable:
    if not is_replicated(table):
        _check_local_storage(context)
        return table
    configured = context.profile.configured
    path, name = configured.replica_path or DEFAULT_ZOOKEEPER_PATH, configured.replica_name or DEFAULT_REPLICA_NAME
    if (table.zookeeper_path, table.replica_name) == (path, name) or context.effective_settings.get(
        _ARGUMENTS
    ) == "2":
        return replace(table, zookeeper_path=path, replica_name=name)
    if not (_OF_SERVER.search(table.zookeeper_path) and _OF_SERVER.search(table.replica_name)):
        raise IncorrectQuery(
            "Explicit zookeeper_path and replica_name are specified in ReplicatedMergeTree arguments. Omit them, or "
            "use macros to distinguish different shards and replicas"
        )
    if not context.is_on(_ARGUMENTS):
        raise BadArguments(
            "It's not allowed to specify explicit zookeeper_path and replica_name for ReplicatedMergeTree arguments "
            f"in Replicated database. Omit them, or enable {_ARGUMENTS}"
        )
    return table


def _check_local_storage(context: Context) -> None:
    if context.is_on("database_replicated_allow_only_replicated_engine"):
        raise UnknownStorage(
            "Only tables with a Replicated engine or tables which do not store data on disk are allowed in a "
            "Replicated database: use ReplicatedMergeTree"
        )
