"""FETCH PARTITION and FETCH PART: download from any replicated table into this server's `detached/`.

ClickHouse: StorageReplicatedMergeTree.cpp, `fetchPartition`.
"""

from __future__ import annotations

from functools import partial

from replica.api.commands import FetchPartition
from replica.api.errors import (
    DuplicateDataPart,
    IncompatibleColumns,
    NoActiveReplicas,
    NoReplicaHasPart,
    PartitionAlreadyExists,
    PartitionDoesntExist,
)
from replica.protocol.part_name import PartName
from replica.protocol.part_set import PartSet
from replica.protocol.znodes import Host, ReplicaZnodes, TableZnodes, checked_table_path
from replica.replication.keeper.column_ids import read_column_ids
from replica.replication.keeper.session import ServerSession
from replica.replication.operations.transfer_part import transfer_part
from replica.replication.partition_commands.meant_partition import one_partition
from replica.replication.state.replicated import TableState
from replica.storage.parts.file_names import FETCH_PREFIX
from replica.storage.parts.part_files import verified_part
from replica.storage.telemetry.running_operations import RunningFetch


async def fetch_partition(state: TableState, command: FetchPartition) -> None:
    """Nothing is detached unless all parts have arrived. Raises ClickHouseError and CoordinationError."""
    session, table = state.writable_session(), TableZnodes(checked_table_path(command.path))
    await session.sync(state.znodes.table.root)
    source, names = await (_one_part if command.part else _whole_partition)(state, session, table, command)
    await _check_same_history(state, session, table)
    host = Host.parse((await session.get(source.host))[0].decode(errors="replace"))
    environment = state.environment
    fetched = {}
    try:
        for name in names:
            files = await transfer_part(state, RunningFetch(name, state.now(), source, host))
            image = await environment.workers.run(
                "verify fetched part", partial(verified_part, files, environment.codec)
            )
            fetched[str(name)] = await state.store.write_temporary(FETCH_PREFIX, image)
        for folder in list(fetched):
            await state.store.detached.take_in(fetched.pop(folder).folder, folder)
    finally:
        for temporary in fetched.values():
            await state.store.discard(temporary)


async def _check_same_history(state: TableState, session: ServerSession, table: TableZnodes) -> None:
    """A part names its metadata version and column ids, so they must mean the same in both tables."""
    schema, version = state.structure.schema, (await session.get(table.metadata))[1].version
    if version > schema.version or await read_column_ids(session, table, version) != schema.ids:
        raise IncompatibleColumns(
            f"{table.root} and {state.full_name} were altered differently: use ATTACH PARTITION FROM or INSERT SELECT"
        )


async def _one_part(
    state: TableState, session: ServerSession, table: TableZnodes, command: FetchPartition
) -> tuple[ReplicaZnodes, list[PartName]]:
    name = PartName.parse(command.part)
    if name in await _detached(state):
        raise DuplicateDataPart(f"Detached part {name} already exists: attach or drop it")
    for replica in await _active_replicas(session, table):
        if await session.exists(replica.part(str(name))):
            return replica, [name]
    raise NoReplicaHasPart(f"Part {name} does not exist on any active replica of {table.root}")


async def _whole_partition(
    state: TableState, session: ServerSession, table: TableZnodes, command: FetchPartition
) -> tuple[ReplicaZnodes, list[PartName]]:
    partition = await one_partition(state, command.partition, command.partition_id)
    if any(each.partition_id == partition for each in await _detached(state)):
        raise PartitionAlreadyExists(f"Detached partition {partition} already exists: attach or drop it")
    if not (replicas := await _active_replicas(session, table)):
        raise NoActiveReplicas(f"No active replicas for shard {table.root}")
    parts = PartSet(map(PartName.parse, await session.children(replicas[0].parts)))
    if not (names := [each for each in parts if each.partition_id == partition]):
        raise PartitionDoesntExist(f"Partition {partition} on {replicas[0].root} doesn't exist")
    return replicas[0], names


async def _detached(state: TableState) -> list[PartName]:
    return [each.part for each in await state.store.detached.names() if each.part is not None and not each.reason]


async def _active_replicas(session: ServerSession, table: TableZnodes) -> list[ReplicaZnodes]:
    """Return the most current first: by log pointer, then by the length of the queue."""
    ranked = []
    for replica in map(table.replica, await session.children(table.replicas)):
        active, pointer, queue = await session.get_many([replica.is_active, replica.log_pointer, replica.queue])
        if active and pointer and queue:
            ranked.append((-int(pointer[0] or b"0"), queue[1].num_children, replica.name))
    return [table.replica(name) for *_, name in sorted(ranked)]
