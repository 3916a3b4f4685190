"""Start and kill a move of a part to another shard.

ClickHouse: StorageReplicatedMergeTree.cpp, `movePartitionToShard`; PartMovesBetweenShardsOrchestrator.cpp,
`killPartMoveToShard`.
"""

from __future__ import annotations

from dataclasses import replace

from coordinator.api import BadVersion, Create, MultiFailed, Operation, SessionLost, Set
from replica.api.commands import MovePartToShard
from replica.api.errors import (
    BadArguments,
    IncompatibleColumns,
    KeeperException,
    NoSuchDataPart,
    NotImplementedInModel,
    PartIsTemporarilyLocked,
)
from replica.protocol.log_entry import EntryType, LogEntry
from replica.protocol.part_move import PartMove
from replica.protocol.part_name import PartName
from replica.protocol.znodes import TableZnodes, checked_table_path
from replica.replication.keeper.column_ids import read_column_ids
from replica.replication.keeper.entry_znode import entry_bytes
from replica.replication.keeper.part_moves import read_pins, read_tasks
from replica.replication.keeper.session import ServerSession
from replica.replication.membership.registration import read_shared_metadata
from replica.replication.mutations.loading import load_mutations
from replica.replication.partition_commands.drop_part import check_droppable
from replica.replication.partition_commands.drop_partition import TRIES, too_many_tries
from replica.replication.quorum.dropping import refuse_quorum_part
from replica.replication.state.replicated import TableState
from replica.storage.parts.part_store import PartState
from replica.storage.runtime.randomness import new_uuid


async def move_part_to_shard(state: TableState, command: MovePartToShard) -> None:
    """Pin the part in both tables and create the task, without waiting for the move.

    Raises ClickHouseError and CoordinationError.
    """
    state.check_part_moves_enabled()
    destination = TableZnodes(checked_table_path(command.path.removesuffix("/")))
    if destination == state.znodes.table:
        raise BadArguments("Source and destination are the same: give the ZooKeeper path of the other shard's table")
    name = PartName.parse(command.part)
    # A replica that imitates an older ClickHouse release could not write the move's log entries.
    entry_bytes(LogEntry(EntryType.SYNC_PINNED_PART_UUIDS, 0, log_entry_id=command.path), state.structure.settings)
    for _ in range(TRIES):
        session = state.writable_session()
        operations = await _starting(state, session, name, destination)
        try:
            await session.multi_checked(operations)
            return
        except MultiFailed as failure:
            if not isinstance(failure.error, BadVersion):
                raise failure.error from failure
        except SessionLost as lost:
            raise KeeperException(
                f"Unknown status of the move of part {name}: {lost}. See system.part_moves_between_shards"
            ) from lost
    raise too_many_tries(state)


async def _starting(
    state: TableState, session: ServerSession, name: PartName, destination: TableZnodes
) -> list[Operation]:
    table = state.znodes.table
    await session.sync(table.root)
    await load_mutations(state, session)
    log_version = await state.puller().pull()
    part = state.store.get(name)
    if part is None or part.state is not PartState.ACTIVE:
        raise NoSuchDataPart(f"Part {name} not found locally: see the active parts in system.parts")
    if not part.uuid:
        raise NotImplementedInModel(
            f"Part {name} does not have an uuid assigned and it can't be moved between shards: set "
            "assign_part_uuids = 1, then rewrite the part with OPTIMIZE TABLE … FINAL"
        )
    check_droppable(state, name)
    if pending := state.mutations.pending_for(name):
        raise PartIsTemporarilyLocked(f"Part {name} is waiting for mutation {pending[0].id}: try again after it")
    await refuse_quorum_part(session, table, name)
    await check_destination(state, session, destination, part.metadata_version)
    pins = [await read_pins(session, each) for each in (table, destination)]
    if any(part.uuid in each.uuids for each in pins):
        raise PartIsTemporarilyLocked(
            f"Part {name} has its uuid ({part.uuid}) already pinned: see system.part_moves_between_shards"
        )
    now = int(state.now())
    move = PartMove(now, now, new_uuid(state.environment.chance), name, part.uuid, destination.root)
    return [
        # ClickHouse only checks this version, so a merge that was selected before the pin can still be assigned.
        Set(table.log, b"", log_version),
        *(each.update(each.uuids | {part.uuid}) for each in pins),
        Create(f"{table.part_moves}/task-", move.to_bytes(), sequential=True),
    ]


async def check_destination(
    state: TableState, session: ServerSession, destination: TableZnodes, metadata_version: int
) -> None:
    """Check that the destination can read a part of this table with that metadata version.

    Raises KeeperException if there is no such table, IncompatibleColumns and MetadataMismatch.
    """
    if None in await session.get_many([destination.replicas, destination.pinned_part_uuids]):
        raise KeeperException(
            f"No node: there is no replicated table at {destination.root}. Use its zookeeper_path in system.replicas"
        )
    shared = await read_shared_metadata(session, destination)
    state.structure.check_same(shared.metadata, shared.columns, destination.root)
    ids = await read_column_ids(session, destination, shared.version)
    if metadata_version > shared.version or ids != state.structure.schema.ids:
        raise IncompatibleColumns(
            f"{destination.root} and {state.full_name} were altered differently: copy the rows with INSERT SELECT"
        )


async def kill_part_move(state: TableState, task_uuid: str) -> str:
    """Mark a move for rollback, and return its `kill_status`. Raises ClickHouseError and CoordinationError."""
    session, table = state.writable_session(), state.znodes.table
    await session.sync(table.root)
    while True:
        task = next((each for each in await read_tasks(session, table) if each.move.task_uuid == task_uuid), None)
        if task is None:
            raise BadArguments(f"Task with id {task_uuid} not found: see system.part_moves_between_shards")
        if not task.move.state.can_roll_back:
            return "cant_cancel"
        reason, now = task.move.cancel_reason, int(state.now())
        killed = replace(task.move, rollback=True, update_time=now, num_tries=0, last_exception=reason)
        try:
            await session.multi_checked([task.update(killed)])
            return "waiting"
        except MultiFailed as failure:
            if not isinstance(failure.error, BadVersion):
                raise failure.error from failure
