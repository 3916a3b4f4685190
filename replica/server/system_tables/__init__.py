"""The `system` tables, with ClickHouse's column names and types."""

from __future__ import annotations

import pyarrow as pa

from replica.api.errors import UnknownTable
from replica.protocol.quoting import did_you_mean
from replica.server.system_tables.asked import Asked, SystemTable
from replica.server.system_tables.asynchronous_inserts import ASYNCHRONOUS_INSERT_LOG, ASYNCHRONOUS_INSERTS
from replica.server.system_tables.data_skipping_indices import DATA_SKIPPING_INDICES
from replica.server.system_tables.database_replicas import DATABASE_REPLICAS
from replica.server.system_tables.databases import DATABASES
from replica.server.system_tables.detached_parts import DETACHED_PARTS
from replica.server.system_tables.dictionaries import DICTIONARIES
from replica.server.system_tables.disks import DISKS
from replica.server.system_tables.distributed_ddl_queue import DISTRIBUTED_DDL_QUEUE
from replica.server.system_tables.distribution_queue import DISTRIBUTION_QUEUE
from replica.server.system_tables.entities import ENTITY_TABLES
from replica.server.system_tables.events import EVENTS
from replica.server.system_tables.macros import MACROS
from replica.server.system_tables.merge_tree_settings import MERGE_TREE_SETTINGS, REPLICATED_MERGE_TREE_SETTINGS
from replica.server.system_tables.merges import MERGES
from replica.server.system_tables.metrics import METRICS
from replica.server.system_tables.mutations import MUTATIONS
from replica.server.system_tables.part_log import PART_LOG
from replica.server.system_tables.part_moves import PART_MOVES
from replica.server.system_tables.parts import PARTS
from replica.server.system_tables.projections import PROJECTIONS
from replica.server.system_tables.queries import PROCESSES, QUERY_LOG
from replica.server.system_tables.replicas import REPLICAS
from replica.server.system_tables.replicated_fetches import REPLICATED_FETCHES
from replica.server.system_tables.replication_queue import REPLICATION_QUEUE
from replica.server.system_tables.table_columns import COLUMNS
from replica.server.system_tables.tables import DETACHED_TABLES, DROPPED_TABLES, TABLES
from replica.server.system_tables.view_refreshes import VIEW_REFRESHES
from replica.server.system_tables.zookeeper import ZOOKEEPER
from replica.server.system_tables.zookeeper_log import ZOOKEEPER_LOG

SYSTEM_TABLES: dict[str, SystemTable] = {
    "detached_parts": DETACHED_PARTS,
    "detached_tables": DETACHED_TABLES,
    "asynchronous_insert_log": ASYNCHRONOUS_INSERT_LOG,
    "asynchronous_inserts": ASYNCHRONOUS_INSERTS,
    "columns": COLUMNS,
    "data_skipping_indices": DATA_SKIPPING_INDICES,
    "database_replicas": DATABASE_REPLICAS,
    "databases": DATABASES,
    **ENTITY_TABLES,
    "dictionaries": DICTIONARIES,
    "dropped_tables": DROPPED_TABLES,
    "disks": DISKS,
    "distributed_ddl_queue": DISTRIBUTED_DDL_QUEUE,
    "distribution_queue": DISTRIBUTION_QUEUE,
    "macros": MACROS,
    "events": EVENTS,
    "merge_tree_settings": MERGE_TREE_SETTINGS,
    "merges": MERGES,
    "metrics": METRICS,
    "mutations": MUTATIONS,
    "part_log": PART_LOG,
    "part_moves_between_shards": PART_MOVES,
    "parts": PARTS,
    "processes": PROCESSES,
    "projections": PROJECTIONS,
    "query_log": QUERY_LOG,
    "replicas": REPLICAS,
    "replicated_fetches": REPLICATED_FETCHES,
    "replicated_merge_tree_settings": REPLICATED_MERGE_TREE_SETTINGS,
    "replication_queue": REPLICATION_QUEUE,
    "tables": TABLES,
    "view_refreshes": VIEW_REFRESHES,
    "zookeeper": ZOOKEEPER,
    "zookeeper_log": ZOOKEEPER_LOG,
}


def system_table(name: str) -> SystemTable:
    """The table `system.<name>`. Raises UnknownTable."""
    if name not in SYSTEM_TABLES:
        raise UnknownTable(f"Table system.{name} does not exist.{did_you_mean(name, list(SYSTEM_TABLES))}")
    return SYSTEM_TABLES[name]


async def scan_system_table(name: str, asked: Asked) -> pa.Table:
    """The rows of `system.<name>`. Raises UnknownTable, and what the table itself has to refuse."""
    table = system_table(name)
    return table.columns.table(await table.rows(asked), asked.columns)
