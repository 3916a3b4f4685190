"""ClickHouse's refusals of statements that earlier releases accepted, for the server setting `strict`.

Only the server that receives a client's statement checks it. Stored definitions and DDL tasks are never refused.
"""

from __future__ import annotations

from dataclasses import replace

from clickhouse_sim.sql import run
from clickhouse_sim.sql.context import Context
from clickhouse_sim.sql.ddl.create import DerivedCreate
from clickhouse_sim.sql.ddl.tables import validation_settings
from clickhouse_sim.sql.query_settings import setting_type
from clickhouse_sim.sql.servers import Replica
from clickhouse_sim.sql.statements import Parsed, Statement
from replica.api.commands import (
    CreateDistributed,
    CreateRefreshableView,
    CreateTable,
    CreateView,
    Definition,
    DescribeCluster,
    DescribeDatabase,
    Engine,
    MergingMode,
    ModifyQuery,
    Mutate,
    ShowCreateTable,
)
from replica.api.errors import BadArguments, ClusterDoesntExist, NotImplementedInModel, error_class
from replica.definition.metadata.distributed import distributed_engine
from replica.definition.metadata.shadow_table import ALLOW_DIMENSIONS, normalised
from replica.definition.sql_engine.syntax import Node, children, parse, settings_of, walk
from replica.protocol.macros import as_engine_argument
from replica.replication.mutations.delete_mode import lightweight_update_obstacle

_NotSupportedInView = error_class(397, "QUERY_IS_NOT_SUPPORTED_IN_MATERIALIZED_VIEW")


def check_strictly(parsed: Parsed, server: Replica, *, implies_cluster: bool) -> None:
    """Raise ClickHouse's error for a statement that it would refuse on this server."""
    for step in parsed.steps:
        _check_step(step, parsed, server, on_cluster=parsed.on_cluster or implies_cluster)


def _check_step(step: Statement, parsed: Parsed, server: Replica, *, on_cluster: bool) -> None:
    if isinstance(step, DerivedCreate):
        step = step.resolve(server)
    if isinstance(step, Definition):
        if step.or_replace or not run.has_table(server, step.database, step.table):
            _check_definition(step, parsed, server, on_cluster=on_cluster)
    elif isinstance(step, ModifyQuery) and run.has_table(server, step.database, step.table):
        if "refresh_strategy" not in _stored_tree(step.database, step.table, server):
            _check_view_select(parse(step.select))
    elif isinstance(step, Mutate) and parsed.tree["type"] == "UpdateQuery":
        _check_lightweight_update(step, parsed.context, server)


def _check_definition(definition: Definition, parsed: Parsed, server: Replica, *, on_cluster: bool) -> None:
    if isinstance(definition, CreateTable):
        if not (on_cluster or definition.uuid):
            _check_no_uuid_macro(definition, server)
        _check_dimensions(definition, parsed)
    elif isinstance(definition, CreateDistributed):
        with as_engine_argument():
            check_cluster(distributed_engine(definition.engine_full).cluster, server)
    elif isinstance(definition, CreateView):
        if not isinstance(definition, CreateRefreshableView):
            _check_view_select(parse(definition.select))
        if isinstance(definition.inner, CreateTable):
            _check_dimensions(definition.inner, parsed)


def check_cluster(name: str, server: Replica) -> None:
    """Raise CLUSTER_DOESNT_EXIST if the configuration has clusters, and this name is not declared."""
    cluster = server.execute(DescribeCluster(name))[0]
    if cluster.get("is_unconfigured"):
        raise ClusterDoesntExist(
            f"Requested cluster {cluster['name']!r} not found: add it to remote_servers in the configuration, or "
            f"declare it with --cluster {cluster['name']}"
        )


def _check_no_uuid_macro(table: CreateTable, server: Replica) -> None:
    """Each server would draw its own UUID, and so not replicate (registerStorageMergeTree.cpp)."""
    has_macro = "{uuid}" in table.zookeeper_path or "{uuid}" in table.replica_name
    if has_macro and not server.execute(DescribeDatabase(table.database)):
        raise BadArguments(
            f"The path or replica name of {table.database}.{table.table} contains the macro {{uuid}}, as the default "
            "path does. That needs ON CLUSTER, an explicit UUID or a Replicated database"
        )


def _check_dimensions(table: CreateTable, parsed: Parsed) -> None:
    """AggregatingMergeTree refuses a column that is neither in its key nor an aggregate. Earlier releases do not."""
    context, profile = parsed.context, parsed.context.profile
    if table.merging_mode is not MergingMode.AGGREGATING or profile.release:
        return
    if "compatibility" in profile.configured.profile.settings:
        return
    defaults = profile.configured.table_defaults(is_replicated=table.engine is not Engine.MERGE_TREE)
    if ALLOW_DIMENSIONS not in defaults and ALLOW_DIMENSIONS not in table.settings:
        unwaived = replace(table, settings={**table.settings, ALLOW_DIMENSIONS: "0"})
        settings = dict(context.settings)
        for node in walk(parsed.tree):  # the table's SETTINGS clause may have those of the query
            if node["type"] == "SetQuery":
                settings |= {name: text for name, text in settings_of(node).items() if setting_type(name)}
        normalised(unwaived, settings=validation_settings(replace(context, settings=settings)))


def _check_view_select(query: Node, named: dict[str, Node] | None = None) -> None:
    """Check the SELECTs that read the inserted block (SelectQueryDescription.cpp, `checkAllowedQueries`).

    `named` has the subqueries of the enclosing WITH clauses.
    """
    if query["type"] == "Subquery":
        _check_view_select(query["children"][0], named)
    elif query["type"] == "SelectWithUnionQuery":
        if any(not mode.startswith("UNION") for mode in query.get("list_of_modes", ())):
            raise _NotSupportedInView("A materialized view cannot have EXCEPT or INTERSECT: use IN or NOT IN")
        for select in children(query, "list_of_selects"):
            _check_view_select(select, named)
    elif query["type"] != "SelectQuery":
        raise _NotSupportedInView("A materialized view cannot have EXCEPT or INTERSECT: use IN or NOT IN")
    elif tables := children(query, "tables"):
        source = tables[0].get("table_expression", {})
        if "prewhere" in query or source.get("final") or "sample_size" in source:
            raise _NotSupportedInView("A materialized view cannot have PREWHERE, SAMPLE or FINAL on its source")
        own = {each["name"]: each["subquery"] for each in children(query, "with") if each["type"] == "WithElement"}
        named = {**(named or {}), **own}
        name = source.get("database_and_table_name", {}).get("name", "")
        if subquery := source.get("subquery") or named.pop(name, None):
            _check_view_select(subquery, named)


def _check_lightweight_update(update: Mutate, context: Context, server: Replica) -> None:
    """ClickHouse: MergeTreeData.cpp, `supportsLightweightUpdate`. The table defaults of Cloud are not known."""
    if context.is_cloud or not run.has_table(server, update.database, update.table):
        return
    storage = _stored_tree(update.database, update.table, server).get("storage", {})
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


def _stored_tree(database: str, table: str, server: Replica) -> Node:
    return parse(server.execute(ShowCreateTable(database, table))[0]["statement"])
