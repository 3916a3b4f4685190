"""ATTACH TABLE … AS [NOT] REPLICATED (ClickHouse: InterpreterCreateQuery.cpp, `convertMergeTreeTableIfPossible`).

Only the definition changes, by one atomic write to the catalog. A table that becomes replicated is read-only until
SYSTEM RESTORE REPLICA creates its znodes. One that stops being replicated leaves them to SYSTEM DROP REPLICA.
"""

from __future__ import annotations

from dataclasses import replace

from replica.api.commands import CreateTable, Definition, Engine
from replica.api.errors import IncorrectQuery, NotImplementedInModel
from replica.definition.metadata.table_syntax import DEFAULT_REPLICA_NAME, DEFAULT_ZOOKEEPER_PATH
from replica.protocol.configured import Configured
from replica.protocol.macros import with_names_in_path
from replica.replication.mutations.non_replicated import remove_mutation_files
from replica.storage.parts.file_names import table_folder
from replica.storage.parts.local_log_files import LOG_FOLDER
from replica.storage.runtime.environment import Disk


def converted(table: Definition, configured: Configured, *, replicated: bool) -> CreateTable:
    """Return the definition with the other engine. Raises NotImplementedInModel and IncorrectQuery."""
    name = f"{table.database}.{table.table}"
    if not isinstance(table, CreateTable):
        raise NotImplementedInModel(f"Only a MergeTree table can be converted, and {name} is none: omit AS")
    if replicated == (table.engine is Engine.REPLICATED_MERGE_TREE):
        state = "replicated" if replicated else "not replicated"
        raise IncorrectQuery(f"Table {name} is already {state}: attach it without AS")
    if not replicated:
        return replace(table, engine=Engine.MERGE_TREE, zookeeper_path="", replica_name="")
    return with_names_in_path(
        replace(
            table,
            engine=Engine.REPLICATED_MERGE_TREE,
            zookeeper_path=configured.replica_path or DEFAULT_ZOOKEEPER_PATH,
            replica_name=configured.replica_name or DEFAULT_REPLICA_NAME,
        )
    )


async def remove_stale_local_state(disk: Disk, table: CreateTable) -> None:
    """Durably remove the mutations and the deduplication log from before the table was replicated.

    Its parts have been renumbered since, so the mutations would run again and the ids would name other parts.
    """
    folder = table_folder(table.database, table.table)
    if not await disk.exists(folder):
        return
    await remove_mutation_files(disk, folder)
    if await disk.exists(f"{folder}/{LOG_FOLDER}"):
        await disk.remove(f"{folder}/{LOG_FOLDER}")
    await disk.fsync_folder(folder)
