"""System tables that do not come from a replica: the engine's own, and those defined by a SELECT."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from clickhouse_sim.sql.query.sources.cluster_names import described_shards
from clickhouse_sim.sql.query.sources.sources import SYSTEM
from clickhouse_sim.sql.servers import Member, Servers
from clickhouse_sim.sql.session.constraints import changeable_in_readonly
from clickhouse_sim.sql.session.context import Context
from clickhouse_sim.sql.text.references import TableName
from coordinator.primitives.addresses import split_address
from replica.api.commands import ListClusters
from replica.protocol.quoting import string_literal

ENGINE_TABLES = frozenset(
    TableName(SYSTEM, name)
    for name in (
        *("one", "numbers", "numbers_mt", "zeros", "zeros_mt", "primes", "formats", "time_zones"),
        *("keywords", "collations", "codecs", "data_type_families", "aggregate_function_combinators"),
        *("settings_changes", "build_options", "contributors", "licenses", "table_engines", "table_functions"),
    )
)
"""Tables that do not depend on a server's state."""

CLUSTERS = TableName(SYSTEM, "clusters")
SETTINGS = TableName(SYSTEM, "settings")
FUNCTIONS = TableName(SYSTEM, "functions")

_CLUSTER_COLUMNS = (
    "cluster String, shard_num UInt32, shard_weight UInt32, internal_replication UInt8, replica_num UInt32, "
    "host_name String, host_address String, port UInt16, is_local UInt8, user String, default_database String, "
    "errors_count UInt32, slowdowns_count UInt32, estimated_recovery_time UInt32, is_active Nullable(UInt8), "
    "database_shard_name String, database_replica_name String, replication_lag Nullable(UInt32), "
    "recovery_time Nullable(UInt64)"
)
_FIXED: dict[str, tuple[str, list[list[object]]]] = {
    "storage_policies": (
        "policy_name String, volume_name String, volume_priority UInt64, disks Array(String), volume_type String, "
        "max_data_part_size UInt64, move_factor Float32, prefer_not_to_merge UInt8",
        [["default", "default", 1, ["default"], "JBOD", 0, 0, 0]],
    ),
}
FIXED_TABLES = {TableName(SYSTEM, name): content for name, content in _FIXED.items()}
"""The columns and rows of tables about features that are not modeled, which tools check before they migrate."""

_INFORMATION_SCHEMA = {
    "schemata": ("databases", {"catalog_name": "name", "schema_name": "name"}),
    "tables": (
        "tables",
        {
            "table_catalog": "database",
            "table_schema": "database",
            "table_name": "name",
            "table_type": "multiIf(is_temporary, 'LOCAL TEMPORARY', database = 'system', 'SYSTEM VIEW', "
            "engine LIKE '%View', 'VIEW', engine LIKE '%Tree', 'BASE TABLE', 'FOREIGN TABLE')",
            "table_comment": "comment",
        },
    ),
    "columns": (
        "columns",
        {
            "table_catalog": "database",
            "table_schema": "database",
            "table_name": "table",
            "column_name": "name",
            "ordinal_position": "position",
            "column_default": "default_expression",
            "is_nullable": "toString(type LIKE 'Nullable(%')",
            "data_type": "type",
            "character_octet_length": "character_octet_length",
            "numeric_precision": "numeric_precision",
            "numeric_precision_radix": "numeric_precision_radix",
            "numeric_scale": "numeric_scale",
            "datetime_precision": "datetime_precision",
            "column_comment": "comment",
        },
    ),
}


def is_built_in(name: TableName) -> bool:
    """Return whether this module defines the table."""
    return name in (*ENGINE_TABLES, *FIXED_TABLES, CLUSTERS, SETTINGS, FUNCTIONS) or bool(
        information_schema_select(name)
    )


def constant_select(columns: str, rows: Iterable[Sequence[object]]) -> str:
    """Return a SELECT of these rows. `columns` is `name Type, …`."""
    data = "\n".join(json.dumps(list(row), ensure_ascii=False) for row in rows)
    return f"SELECT * FROM format(JSONCompactEachRow, {string_literal(columns)}, {string_literal(data)})"


def clusters_select(servers: Servers) -> str:
    local, members = servers.local().name, {each.name: each for each in servers.members()}
    with servers.connect(servers.local()) as replica:
        clusters = replica.execute(ListClusters())
    addresses = {name: member.native() for name, member in members.items()}
    native = {name: split_address(address) if address else ("", 0) for name, address in addresses.items()}
    rows = [
        (
            *(cluster["name"], shard_number, shard.weight, int(shard.internal_replication), number),
            *(each.name, *native.get(each.name, ("", 0)), int(each.name == local)),
            *("default", "", 0, 0, 0, *_database_columns(cluster, each)),
        )
        for cluster in clusters
        for shard_number, shard in enumerate(described_shards(cluster, servers), start=1)
        for number, each in enumerate((members.get(name, Member(name)) for name in shard.replicas), start=1)
    ]
    return constant_select(_CLUSTER_COLUMNS, rows)


def _database_columns(cluster: Mapping[str, Any], server: Member) -> tuple[object, ...]:
    for member in cluster.get("members", ()):
        if member["server"] == server.name:
            shard, _, replica = member["name"].partition("|")
            return int(member["is_active"]), shard, replica, member["lag"], None
    return int(bool(server.address)), "", "", None, None


def functions_select(defined: str) -> str:
    """Return the engine's functions and those that the SELECT `defined` lists."""
    own = "own.name AS name, own.create_query AS create_query, CAST('SQLUserDefined', toTypeName(f.origin)) AS origin"
    return (
        f"SELECT * FROM system.functions UNION ALL SELECT f.* REPLACE ({own}) "
        f"FROM ({defined}) AS own LEFT JOIN (SELECT * FROM system.functions LIMIT 0) AS f ON own.name = f.name"
    )


def settings_select(context: Context) -> str:
    """Return the session's settings, without those that we set for our own use of the engine."""
    values = context.effective_settings
    names, texts, given = map(_array, (values, values.values(), context.settings))
    name = "if(alias_for = '', name, alias_for)"
    value = f"transform({name}, {names}, {texts}, default)"
    changed = f"has({given}, {name}) OR {value} != default"
    replaced = [f"{value} AS value", f"({changed}) AS changed"]
    profile = context.profile.of_user
    if context.has_fixed_settings:
        replaced.append(f"toUInt8(NOT has({_array(changeable_in_readonly(profile))}, {name})) AS readonly")
    elif profile.constant:
        replaced.append(f"toUInt8(readonly OR has({_array(profile.constant)}, {name})) AS readonly")
    for column, limits in (("min", profile.minimum), ("max", profile.maximum)):
        if limits:
            replaced.append(
                f"nullIf(transform({name}, {_array(limits)}, {_array(limits.values())}, ''), '') AS {column}"
            )
    # The engine is an embedded build, in which mutations are synchronous by default.
    of_server = "SELECT * REPLACE (if(name = 'mutations_sync', '0', default) AS default) FROM system.settings"
    return f"SELECT * REPLACE ({', '.join(replaced)}) FROM ({of_server})"


def _array(texts: Iterable[str]) -> str:
    return f"[{', '.join(map(string_literal, texts))}]"


def information_schema_select(name: TableName) -> str:
    """Return the definition of a view of information_schema, or an empty string for any other name."""
    if name.database.lower() != "information_schema" or name.table.lower() not in _INFORMATION_SCHEMA:
        return ""
    table, columns = _INFORMATION_SCHEMA[name.table.lower()]
    listed = (f"{value} AS {spelled(each)}" for spelled in (str.lower, str.upper) for each, value in columns.items())
    return f"SELECT {', '.join(listed)} FROM system.{table}"
