"""ALTER_METADATA: take over a new version of the table's columns and metadata.

ClickHouse: StorageReplicatedMergeTree.cpp, `executeMetadataAlter` and `cloneMetadataIfNeeded`. The replica's znodes
are written before its catalog. Both steps can be repeated, but after a crash between them the table does not start.
"""

from __future__ import annotations

from functools import partial

from coordinator.api import Check, NoNode, Set
from replica.api.errors import CannotParseText, IncompatibleColumns, MetadataMismatch, ReplicaStatusChanged
from replica.definition.metadata.shared_metadata import SharedMetadata
from replica.protocol.log_entry import EntryType, LogEntry
from replica.protocol.znodes import ReplicaZnodes, sequence_number
from replica.replication.keeper.column_ids import read_column_ids
from replica.replication.keeper.entry_znode import read_entry
from replica.replication.keeper.session import ServerSession
from replica.replication.state.replicated import TableState
from replica.storage.runtime.cancellation import to_the_end


async def alter_metadata(state: TableState, session: ServerSession, entry: LogEntry) -> None:
    """Raises ClickHouseError, CoordinationError and OSError."""
    alter = entry.alter_metadata
    assert alter is not None
    await _advance(state, session, SharedMetadata(entry.alter_version, alter.columns, alter.metadata))


async def clone_metadata(state: TableState, session: ServerSession, source: ReplicaZnodes) -> None:
    """Catch up with the ALTERs that another replica has executed. Call it after reading that replica's queue.

    Unlike ClickHouse, it does not take over a stale version, under which renamed columns would lose their values.
    Raises ReplicaStatusChanged until the source is repaired, unless a pending ALTER shows the right version.
    """
    while True:
        try:
            version, stat = await session.get(source.metadata_version)
        except NoNode:
            if (
                await session.exists(source.columns) is None
                and (await session.get(state.znodes.table.metadata))[1].version
            ):
                raise  # the source was dropped, and its ALTERs must come from another replica
            return  # replicas of old ClickHouse releases have no such znode
        if not (int(version) or stat.version or state.definition.metadata_version):
            return  # neither replica was ever altered
        latest = (await session.get(state.znodes.table.metadata))[1].version
        known = max(int(version), state.definition.metadata_version)
        pending = await _pending_alters(state, session, source) if known < latest else []
        (columns, _), (metadata, _) = await session.get(source.columns), await session.get(source.metadata)
        if (await session.get(source.metadata_version))[1].version == stat.version:
            break
    if known < latest and not pending:
        raise ReplicaStatusChanged(
            f"Cannot clone {source.name}: {source.metadata_version} holds {int(version)}, but the table has version "
            f"{latest} and no ALTER is pending there. Repair {source.name} first; see `chsim check`"
        )
    if number := max(int(version), min(pending, default=0) - 1):
        await _advance(state, session, SharedMetadata(number, columns.decode(), metadata.decode()))


async def _pending_alters(state: TableState, session: ServerSession, replica: ReplicaZnodes) -> list[int]:
    """Return the versions that a replica has yet to execute. The log is read first, as entries move to the queue."""
    table, pointer = replica.table, int((await session.get(replica.log_pointer))[0] or b"0")
    paths = [table.log_entry(name) for name in await session.children(table.log) if sequence_number(name) >= pointer]
    found = await session.get_many(paths)
    queued = [replica.queue_entry(name) for name in await session.children(replica.queue)]
    answers = zip(paths + queued, [*found, *await session.get_many(queued)], strict=True)
    entries = [read_entry(path, *answer, state.structure.settings) for path, answer in answers if answer]
    return [each.alter_version for each in entries if each.type is EntryType.ALTER_METADATA]


async def load_metadata_version(state: TableState, session: ServerSession) -> None:
    """At activation, after copying the log: read the version that this replica's ALTERs are based on.

    A version of 0 is corrected if no ALTER is queued, and any other wrong one stays
    (ReplicatedMergeTreeRestartingThread.cpp, `fixReplicaMetadataVersionIfNeeded`). Unlike ClickHouse, a replica that
    really missed an ALTER keeps its 0. Raises CannotParseText and CoordinationError.
    """
    znodes, own = state.znodes, state.definition.metadata_version
    if not own:
        return
    text, stat = await session.get(znodes.metadata_version)
    if not text.isdigit():
        raise CannotParseText(f"{znodes.metadata_version} holds {text[:40]!r}: set it to {own}")
    version = int(text)
    is_altering = any(each.entry.type is EntryType.ALTER_METADATA for each in state.queue)
    if not (version or is_altering) and (await session.get(znodes.table.metadata))[1].version == own:
        await session.multi_checked(
            [Set(znodes.metadata_version, str(own).encode(), stat.version), Check(znodes.table.metadata, own)]
        )
        version = own
    state.wrong_metadata_version = None if version == own else version


async def check_not_half_altered(state: TableState, session: ServerSession) -> None:
    """At startup, raise IncompatibleColumns or MetadataMismatch if only the replica's znodes have an ALTER.

    ClickHouse: ReplicatedMergeTreeAttachThread.cpp, `runImpl`. A table of a Replicated database repeats the entry
    instead, because it cannot be created again on one replica.
    """
    if state.server.is_replicated_database(state.database):
        return
    znodes = state.znodes
    version, metadata, columns = await session.get_many([znodes.metadata_version, znodes.metadata, znodes.columns])
    if not (version and metadata and columns and version[0].isdigit()):
        return
    if int(version[0]) > state.definition.metadata_version:
        try:
            state.structure.check_same(metadata[0].decode(), columns[0].decode(), znodes.root)
        except (IncompatibleColumns, MetadataMismatch) as problem:
            raise type(problem)(
                f"Table structure in ZooKeeper is different from local table structure, as after a crash during an "
                f"ALTER. {problem.message}. Copy any rows that only this replica has, then drop the table here with "
                "SYNC and create it again with the new definition"
            ) from None


async def _advance(state: TableState, session: ServerSession, shared: SharedMetadata) -> None:
    if shared.version < state.definition.metadata_version:
        return
    if shared.version == state.definition.metadata_version:
        await _write_znodes(state, session, shared)
        return
    ids = await read_column_ids(session, state.znodes.table, shared.version)
    async with state.server.ddl_lock:
        compiled = partial(shared.applied_to, state.definition, ids)
        definition, structure = await state.environment.workers.run("compile table", compiled)
        state.server.table_settings(definition)  # a conflict with the configuration must leave the znodes alone

        async def change() -> None:
            await _write_znodes(state, session, shared)
            await state.redefine(definition, structure)

        await to_the_end(change())


async def _write_znodes(state: TableState, session: ServerSession, shared: SharedMetadata) -> None:
    znodes = state.znodes
    await session.multi_checked(
        [
            Set(znodes.columns, shared.columns.encode()),
            Set(znodes.metadata, shared.metadata.encode()),
            Set(znodes.metadata_version, str(shared.version).encode()),
        ]
    )
    state.wrong_metadata_version = None
