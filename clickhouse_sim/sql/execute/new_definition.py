"""What ClickHouse refuses in a new table or view, and accepts in one that is already stored."""

from __future__ import annotations

from dataclasses import replace

from clickhouse_sim.sql.query.sources.cluster_names import check_cluster
from clickhouse_sim.sql.servers import Replica, has_table
from clickhouse_sim.sql.session.query_settings import setting_type
from clickhouse_sim.sql.statements.create.tables import validation_settings
from clickhouse_sim.sql.statements.create.views import check_view_select
from clickhouse_sim.sql.statements.parse import Parsed
from replica.api.commands import (
    CreateDistributed,
    CreateRefreshableView,
    CreateTable,
    CreateView,
    Definition,
    DescribeDatabase,
    Engine,
    MergingMode,
)
from replica.api.errors import BadArguments
from replica.definition.metadata.alter_actions import refuse_invoker
from replica.definition.metadata.distributed import distributed_engine
from replica.definition.metadata.releases import CHECKED_DIMENSIONS, is_before
from replica.definition.metadata.shadow_table import ALLOW_DIMENSIONS, normalised
from replica.definition.sql_engine.syntax import parse, settings_of, walk
from replica.protocol.macros import as_engine_argument


def check_definition(definition: Definition, parsed: Parsed, server: Replica, *, on_cluster: bool) -> None:
    """Raise ClickHouse's error, unless the table exists and will stay."""
    if not definition.or_replace and has_table(server, definition.database, definition.table):
        return
    if isinstance(definition, CreateTable):
        if not (on_cluster or definition.uuid):
            _check_no_uuid_macro(definition, server)
        _check_dimensions(definition, parsed)
    elif isinstance(definition, CreateDistributed):
        with as_engine_argument():
            check_cluster(distributed_engine(definition.engine_full).cluster, server)
    elif isinstance(definition, CreateView):
        refuse_invoker(parsed.tree)
        if not isinstance(definition, CreateRefreshableView):
            check_view_select(parse(definition.select))
        if isinstance(definition.inner, CreateTable):
            _check_dimensions(definition.inner, parsed)


def _check_no_uuid_macro(table: CreateTable, server: Replica) -> None:
    """Each server would draw its own UUID, and so not replicate (registerStorageMergeTree.cpp)."""
    has_macro = "{uuid}" in table.zookeeper_path or "{uuid}" in table.replica_name
    if has_macro and not server.execute(DescribeDatabase(table.database)):
        raise BadArguments(
            f"The path or replica name of {table.database}.{table.table} contains the macro {{uuid}}, as the default "
            "path does. That needs ON CLUSTER, an explicit UUID or a Replicated database. Add ON CLUSTER default, or "
            "give the engine a path, as in ReplicatedMergeTree('/clickhouse/tables/{shard}/NAME', '{replica}')"
        )


def _check_dimensions(table: CreateTable, parsed: Parsed) -> None:
    """AggregatingMergeTree refuses a column that is neither key nor aggregate. Older ClickHouse does not."""
    context, profile = parsed.context, parsed.context.profile
    if table.merging_mode is not MergingMode.AGGREGATING or is_before(profile.release, CHECKED_DIMENSIONS):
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
