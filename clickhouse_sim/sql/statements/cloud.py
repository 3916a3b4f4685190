"""How ClickHouse Cloud reads a statement. docs/reference/deployments.md has the source of each rule."""

from __future__ import annotations

import re
from contextlib import suppress

from clickhouse_sim.sql.query.sources.inner_settings import SEQUENTIAL, settings_at
from clickhouse_sim.sql.servers import Servers
from clickhouse_sim.sql.session.context import Context, name_at
from clickhouse_sim.sql.text.references import references
from replica.api.commands import MovePartition, Mutate, ReplacePartition, SyncMode, SyncReplica
from replica.api.errors import BadArguments, NotImplementedInModel, SupportIsDisabled, UnknownStorage
from replica.definition.sql_engine.syntax import Node, children, string_of
from replica.replication.mutations.commands import statement_of

_MERGE_TREE = re.compile(r"(?:Replicated|Shared)?(\w*MergeTree)")
_ENTITY_TYPES = ("CreateSQLFunctionQuery", "EntityQuery")


def apply_cloud_rules(tree: Node) -> None:
    """Change a statement in place, so that DDL reaches every server whether or not it has ON CLUSTER."""
    has_table = name_at(tree, "table") or tree.get("database_and_tables")
    if tree["type"] in _ENTITY_TYPES or (tree["type"] in ("CreateQuery", "DropQuery") and not has_table):
        tree["cluster"] = "default"
    elif tree["type"] not in ("SystemQuery", "KillQueryQuery", "ShowTablesQuery"):
        tree.pop("cluster", None)
    if tree.get("is_populate"):
        raise SupportIsDisabled("POPULATE is not supported on ClickHouse Cloud: use INSERT … SELECT after CREATE")


def replicate_engine(engine: Node) -> None:
    """Turn any MergeTree engine into its replicated variant with the default path, in place."""
    name = engine["name"]
    if name.endswith("Log"):
        raise UnknownStorage(f"ClickHouse Cloud does not have the table engine {name}: use MergeTree")
    if name.removeprefix("Shared") in ("Join", "Set"):
        raise NotImplementedInModel(f"The engine {name} is not supported with --deployment cloud: use MergeTree")
    if family := _MERGE_TREE.fullmatch(name):
        arguments = children(engine, "arguments")
        if name != family[1] and len(arguments) >= 2 and string_of(arguments[0]) is not None:
            engine["arguments"]["children"] = arguments[2:]
        engine["name"] = f"Replicated{family[1]}"


def sync_sources(step: object, context: Context, servers: Servers) -> None:
    """Apply select_sequential_consistency to the source of a partition command or of a mutation's subquery.

    Any server may execute a mutation, and without the session's settings.
    """
    members, sources = [servers.local()], []
    if isinstance(step, ReplacePartition) and context.is_on(SEQUENTIAL):
        sources = [(step.from_database, step.from_table)]
    elif isinstance(step, MovePartition) and context.is_on(SEQUENTIAL):
        sources = [(step.database, step.table)]
    elif isinstance(step, Mutate):
        tree = statement_of(step.commands)
        members = [member for member in servers.members() if member.address]
        sources = [
            (reference.name.database, reference.name.table)
            for reference in references(tree, step.database)
            if reference.table_expression and settings_at(reference, tree, {}).get(SEQUENTIAL, "0") != "0"
        ]
    for member in members:
        for source in sources:
            with servers.connect(member) as server, suppress(BadArguments, NotImplementedInModel):  # another engine
                server.execute(SyncReplica(*source, SyncMode.LIGHTWEIGHT))
