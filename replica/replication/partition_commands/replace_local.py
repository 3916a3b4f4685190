"""REPLACE PARTITION FROM, ATTACH PARTITION FROM and MOVE PARTITION of a non-replicated table (StorageMergeTree.cpp).

A file names the new parts and those that they replace. If it is still there at startup, the statement is completed
when all new parts exist, and undone otherwise.
"""

from __future__ import annotations

import json
from contextlib import suppress

from replica.api.commands import MovePartition, ReplacePartition
from replica.api.errors import ClickHouseError, CorruptedData, NotImplementedInModel
from replica.protocol.part_name import PartName
from replica.replication.partition_commands.meant_partition import one_partition
from replica.replication.partition_commands.other_table import check_same_structure, other_table
from replica.replication.partition_commands.replace_partition import active_parts
from replica.replication.state.adoption import adopted_copy
from replica.replication.state.non_replicated import PlainState
from replica.replication.state.stored_table import StoredTable
from replica.storage.parts.file_names import table_folder
from replica.storage.parts.part_store import StoredPart, TemporaryPart


async def replace_local_partition(state: PlainState, command: ReplacePartition) -> None:
    """Raises ClickHouseError and OSError."""
    partition_id = await one_partition(state, command.partition, command.partition_id)
    source = other_table(state, command.from_database, command.from_table)
    check_same_structure(state, source)
    async with state.committing:
        old = [each.name for each in active_parts(state, partition_id) if command.replace]
        await _copy_in(state, source, active_parts(source, partition_id), old)


async def move_local_partition(state: PlainState, command: MovePartition) -> None:
    """As in ClickHouse, a crash between the two commits leaves the rows in both tables. Raises as above."""
    partition_id = await one_partition(state, command.partition, command.partition_id)
    destination = other_table(state, command.to_database, command.to_table)
    if not isinstance(destination, PlainState):
        raise NotImplementedInModel(
            f"Table {state.full_name} is not replicated, but {destination.full_name} is: use ATTACH PARTITION FROM "
            "and DROP PARTITION"
        )
    if destination is state:
        return
    check_same_structure(destination, state)
    await destination.requests.run_to_its_end(_move(state, destination, partition_id))


async def _move(source: PlainState, destination: PlainState, partition_id: str) -> None:
    first, second = sorted((source, destination), key=lambda table: table.full_name)  # or opposite moves deadlock
    async with first.committing, second.committing:
        parts = active_parts(source, partition_id)
        await _copy_in(destination, source, parts, [])
        moved = [part.name for part in parts]
        await _write_plan(source, [], moved)
        await _finish(source, moved)


async def _copy_in(state: PlainState, source: StoredTable, parts: list[StoredPart], old: list[PartName]) -> None:
    """Atomically add copies of the source's parts and remove the `old` ones. The caller holds `committing`."""
    copies: dict[PartName, TemporaryPart] = {}
    published: list[StoredPart] = []
    try:
        for part in parts:
            number = state.next_block_number()
            name = PartName(part.name.partition_id, number, number, part.name.level)
            copies[name] = await adopted_copy(state, source, part)
        await _write_plan(state, list(copies), old)
        for name in list(copies):
            published.append(await state.store.publish(copies[name], name, state.now()))
            del copies[name]
    except (ClickHouseError, OSError):
        for part in published:
            await state.store.delete(part)
        for temporary in copies.values():
            await state.store.discard(temporary)
        await _finish(state, [])
        raise
    for part in published:
        state.activate(part)
    await _finish(state, old)


async def settle_replacement(state: PlainState) -> None:
    """Call after the parts are loaded. Raises CorruptedData and OSError."""
    try:
        plan = json.loads(await state.environment.disk.read(_plan(state)))
        new, old = (list(map(PartName.parse, names)) for names in plan)
    except FileNotFoundError:
        return
    except (ValueError, TypeError, ClickHouseError):
        raise CorruptedData(
            f"{_plan(state)} is corrupted, so an interrupted partition command cannot be completed. "
            "Restore the file, or delete it and check that partition, which may have both its old and its new parts"
        ) from None
    await _finish(state, old if all(map(state.store.active_containing, new)) else new)


def _plan(state: PlainState) -> str:
    return f"{table_folder(state.database, state.name)}/replacement.json"


async def _write_plan(state: PlainState, new: list[PartName], old: list[PartName]) -> None:
    disk, path = state.environment.disk, _plan(state)
    await disk.write(f"{path}.tmp", json.dumps([list(map(str, names)) for names in (new, old)]).encode())
    await disk.fsync(f"{path}.tmp")
    await disk.rename(f"{path}.tmp", path, fsync=True)


async def _finish(state: PlainState, unwanted: list[PartName]) -> None:
    """As in ClickHouse, the ids of replaced parts stay in the deduplication log."""
    for name in unwanted:
        state.store.drop(name)
    for name in unwanted:
        await state.store.delete_dropped(name)
    with suppress(FileNotFoundError):
        await state.environment.disk.remove(_plan(state))
    await state.environment.disk.fsync_folder(table_folder(state.database, state.name))
