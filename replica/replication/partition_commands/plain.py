"""Partition commands of a non-replicated table. They are complete when they return.

ClickHouse: StorageMergeTree.cpp, `dropPart`, `dropPartition`, `truncate`, `attachPartition`. The deduplication log
records a dropped or detached part after its removal, so that a crash in between leaves ids of rows that are not there
and never rows whose ids are not there. Attached parts come without ids.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from replica.api.commands import (
    AttachPartition,
    DropDetached,
    DropPart,
    DropPartition,
    FetchPartition,
    ForgetPartition,
    MovePartition,
    MovePartToShard,
    PartitionCommand,
    ReplacePartition,
)
from replica.api.errors import NoSuchDataPart, NotImplementedInModel
from replica.protocol.part_name import PartName
from replica.replication.partition_commands.attach import attach_partition
from replica.replication.partition_commands.drop_detached import drop_detached
from replica.replication.partition_commands.meant_partition import meant_partition
from replica.replication.partition_commands.replace_local import move_local_partition, replace_local_partition
from replica.replication.state.non_replicated import PlainState
from replica.storage.parts.part_store import StoredPart
from replica.storage.runtime.cancellation import to_the_end


async def carry_out_plain(state: PlainState, command: PartitionCommand) -> None:
    """Do what the command asks of the table.

    Raises NotImplementedInModel for what the model has for replicated tables only, otherwise the ClickHouseError that
    says what is wrong with the command, and OSError: what has gone by then is gone, the rest counts on.
    """
    if state.definition.log_engine and not _is_truncate(command):
        raise NotImplementedInModel(f"Table engine {state.definition.log_engine} doesn't support partitioning")
    match command:
        case DropPartition():
            await _drop_partition(state, command)
        case DropPart():
            await _drop_part(state, command)
        case AttachPartition():
            await attach_partition(state, command)
        case DropDetached():
            await drop_detached(state, command)
        case ForgetPartition():
            raise NotImplementedInModel("FORGET PARTITION is not supported by storage MergeTree")
        case FetchPartition():
            raise NotImplementedInModel("FETCH PARTITION is not supported by storage MergeTree")
        case MovePartToShard():
            state.check_part_moves_enabled()
            raise NotImplementedInModel("MOVE PARTITION TO SHARD is not supported by storage MergeTree")
        case ReplacePartition():
            await to_the_end(replace_local_partition(state, command))
        case MovePartition():
            await to_the_end(move_local_partition(state, command))


def _is_truncate(command: PartitionCommand) -> bool:
    return isinstance(command, DropPartition) and not (command.partition or command.partition_id or command.detach)


async def _drop_partition(state: PlainState, command: DropPartition) -> None:
    meant = await meant_partition(state, command.partition, command.partition_id)

    def active() -> list[StoredPart]:
        return [part for part in state.store.active_parts() if meant in (None, part.name.partition_id)]

    await to_the_end(drop_parts(state, active, detach=command.detach))
    await to_the_end(_forget_what_a_crash_left(state, meant))


async def _forget_what_a_crash_left(state: PlainState, partition_id: str | None) -> None:
    """The ids of parts that an earlier try has dropped without telling the log."""
    async with state.committing:
        there = {part.name.partition_id for part in state.store.active_parts()}
        for each in state.known_blocks.partition_ids():
            if partition_id in (None, each) and each not in there:
                state.forget_partition(each)
        await state.save_log()


async def _drop_part(state: PlainState, command: DropPart) -> None:
    name = PartName.parse(command.part)

    def active() -> list[StoredPart]:
        found = [part for part in state.store.active_parts() if part.name == name]
        if not found:
            raise NoSuchDataPart(f"Part {name} is not an active part of {state.full_name}, so it cannot be dropped")
        return found

    await to_the_end(drop_parts(state, active, detach=command.detach))


async def drop_parts(state: PlainState, chosen: Callable[[], Sequence[StoredPart]], *, detach: bool) -> None:
    """Remove the parts and those they cover. With `detach`, first copy each to `detached/`."""
    async with state.committing:
        parts = chosen()
        if detach:
            for part in parts:
                await state.store.copy_to_detached(part)
        for part in parts:
            state.store.drop(part.name)
        try:
            for part in parts:
                await state.delete_dropped(part.name)
        finally:
            for part in parts:
                if state.store.get(part.name) is None:
                    state.known_blocks.drop(part.name)
                else:
                    state.store.take_back(part.name, state.now())
        await state.save_log()
