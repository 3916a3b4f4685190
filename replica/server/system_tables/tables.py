"""system.tables, system.detached_tables and system.dropped_tables."""

from __future__ import annotations

from collections.abc import Sequence
from functools import cache
from operator import itemgetter

from replica.api.commands import (
    ColumnDefinition,
    CreatePlainView,
    CreateTable,
    CreateView,
    Definition,
    Dependent,
    Engine,
)
from replica.definition.metadata.clauses import engine_full, engine_name
from replica.definition.metadata.create_statement import canonical, create_table_query
from replica.definition.metadata.create_view import create_dependent_query
from replica.definition.metadata.deployments import as_reported
from replica.definition.metadata.inner_table import inner_name
from replica.replication.state.failed import is_unreadable
from replica.replication.state.memory import MemoryTable
from replica.replication.state.stored_table import StoredTable
from replica.server.system_tables.asked import Asked, SystemTable
from replica.server.system_tables.columns import Columns, Row
from replica.server.system_tables.parts import marks
from replica.storage.parts.checksums import data_bytes
from replica.storage.parts.file_names import escape_for_file_name, table_folder

_COLUMNS = Columns.parse("""
    database String
    name String
    uuid UUID
    engine String
    is_temporary UInt8
    data_paths Array(String)
    metadata_path String
    metadata_modification_time DateTime
    metadata_version Int32
    dependencies_database Array(String)
    dependencies_table Array(String)
    create_table_query String
    engine_full String
    as_select String
    partition_key String
    sorting_key String
    primary_key String
    sampling_key String
    storage_policy String
    total_rows Nullable(UInt64)
    total_bytes Nullable(UInt64)
    total_bytes_uncompressed Nullable(UInt64)
    parts Nullable(UInt64)
    active_parts Nullable(UInt64)
    total_marks Nullable(UInt64)
    lifetime_rows Nullable(UInt64)
    lifetime_bytes Nullable(UInt64)
    comment String
    has_own_data UInt8
    target_database String
    target_table String
    table String
""")


async def _rows(asked: Asked) -> list[Row]:
    rows = [
        *map(_merge_tree, asked.tables),
        *map(_memory, asked.memory),
        *(_dependent(as_reported(view, asked.share.configured), columns) for view, columns in asked.dependents),
    ]
    loaded = {(each.database, each.name) for each in asked.tables}
    rows += [_unloaded(each.definition) for name, each in asked.share.failed.items() if name not in loaded]
    views = [(view, asked.view_links.of(view)) for view, _ in asked.dependents if isinstance(view, CreateView)]
    rows = [_with_views(row, views) for row in _completed(rows, asked)]
    system = map(_system, asked.system_tables)
    rows += (_with_views(row, views) for row in system) if views else system
    return sorted(rows, key=itemgetter("database", "name"))


@cache
def _system(name: str) -> Row:
    return {"database": "system", "name": name, "table": name, "engine": system_engine(name)}


def system_engine(name: str) -> str:
    return f"System{name.title().replace('_', '')}"


def _completed(rows: list[Row], asked: Asked) -> list[Row]:
    """Add the modification times, and to a view the totals of its inner table."""
    by_name = {(row["database"], row["name"]): row for row in rows}
    for view, _ in asked.dependents:
        if inner := by_name.get(inner_name(view) or ("", "")):
            totals = {key: inner.get(key) for key in ("total_rows", "total_bytes", "total_bytes_uncompressed")}
            by_name[view.database, view.table] = {**by_name[view.database, view.table], **totals}
    return [{**row, "metadata_modification_time": asked.modified.get(name, 0)} for name, row in by_name.items()]


def _with_views(row: Row, views: list[tuple[CreateView, set[tuple[str, str]]]]) -> Row:
    fed = [view for view, linked in views if (row["database"], row["name"]) in linked]
    return {
        **row,
        "dependencies_database": [view.database for view in fed],
        "dependencies_table": [view.table for view in fed],
    }


def _common(definition: Definition, query: str) -> Row:
    return {
        "database": definition.database,
        "name": definition.table,
        "uuid": definition.uuid,
        "engine": (isinstance(definition, CreateTable) and definition.log_engine) or engine_name(definition),
        "metadata_path": _metadata_path(definition),
        "create_table_query": query,
        "engine_full": engine_full(definition),
        "comment": definition.comment,
        "table": definition.table,
    }


def _metadata_path(definition: Definition) -> str:
    return f"metadata/{escape_for_file_name(definition.database)}/{escape_for_file_name(definition.table)}.json"


def _merge_tree(table: StoredTable) -> Row:
    definition = as_reported(canonical(table.definition, table.structure), table.server.configured)
    active = table.store.active_parts()
    return {
        **_common(definition, create_table_query(definition)),
        "data_paths": [f"{table_folder(table.database, table.name)}/"],
        "partition_key": definition.partition_by,
        "sorting_key": table.structure.sorting_key.text,
        "primary_key": table.structure.primary_key.text,
        "metadata_version": 0 if definition.engine is Engine.MERGE_TREE else definition.metadata_version,
        "sampling_key": definition.sample_by,
        "storage_policy": definition.settings.get("storage_policy", "default"),
        "total_rows": sum(part.rows for part in active),
        "total_bytes": sum(part.bytes_on_disk for part in active),
        "total_bytes_uncompressed": sum(data_bytes(part.checksums)[1] for part in active),
        "parts": len(table.store.parts()),
        "active_parts": len(active),
        "total_marks": sum(marks(table, part) for part in active),
        "has_own_data": 1,
    }


def _unloaded(definition: Definition) -> Row:
    row = _common(definition, "")
    return {**row, "engine": "", "engine_full": ""} if is_unreadable(definition) else row


def _memory(table: MemoryTable) -> Row:
    row, rows = _common(table.definition, create_table_query(table.definition)), table.rows()
    if row["engine"] not in ("Memory", "Null", "Join", "Set"):
        return row
    counts = {"total_rows": rows.num_rows, "total_bytes": rows.nbytes}
    return {**row, **counts, "has_own_data": int(row["engine"] in ("Join", "Set"))}


def _dependent(definition: Dependent, columns: Sequence[ColumnDefinition]) -> Row:
    row = dict(_common(definition, create_dependent_query(definition, columns)))
    if isinstance(definition, CreateView | CreatePlainView):
        row["as_select"] = definition.select
    if engine_name(definition) == "Distributed":
        row["has_own_data"] = 1  # the folder of its send queue
    if isinstance(definition, CreateView):
        row.update(target_database=definition.target_database, target_table=definition.target_table)
    return row


async def _detached_rows(asked: Asked) -> list[Row]:
    return [
        {
            "database": each.database,
            "table": each.table,
            "uuid": each.uuid,
            "metadata_path": _metadata_path(each),
            "is_permanently": int(is_permanent),
        }
        for each, is_permanent in asked.detached
    ]


_DETACHED_COLUMNS = Columns.parse("""
    database String
    table String
    uuid UUID
    metadata_path String
    is_permanently UInt8
""")


async def _dropped_rows(asked: Asked) -> list[Row]:
    return [
        {"database": each.database, "table": each.table, "uuid": each.uuid, "engine": engine_name(each)}
        for each in asked.dropped
    ]


_DROPPED_COLUMNS = Columns.parse("""
    database String
    table String
    uuid UUID
    engine String
""")

DROPPED_TABLES = SystemTable(_DROPPED_COLUMNS, _dropped_rows)
TABLES = SystemTable(_COLUMNS, _rows)
DETACHED_TABLES = SystemTable(_DETACHED_COLUMNS, _detached_rows)
