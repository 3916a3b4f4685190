"""SYSTEM RESTORE REPLICA: what to do when the znodes of a table are gone and its parts are still here.

ClickHouse: StorageReplicatedMergeTree.cpp, `restoreMetadataInZooKeeper`. All parts go to `detached/`, because block
numbers restart. The znodes are made from the local definition; the replica that makes those of the table attaches its
parts again, each under a new number, and the others join and reuse their parts that have the same content.

Unlike in ClickHouse, parts wait in `detached/restoring_<part>`, so the next activation resumes after an interruption.
The commit of a part also records its old name in `restored_parts`, so that it is never attached twice.
"""

from __future__ import annotations

import asyncio
import logging
from dataclasses import replace
from functools import partial

from coordinator.api import CoordinationError, NoNode
from replica.api.commands import InsertStatus
from replica.api.errors import BadArguments, ClickHouseError, KeeperException, TableIsReadOnly
from replica.protocol.part_name import PartName
from replica.protocol.znodes import ReplicaZnodes
from replica.replication.insert.commit import PartCommit
from replica.replication.insert.piece import Piece
from replica.replication.keeper.column_ids import read_column_ids
from replica.replication.keeper.session import ServerSession, ensure_path
from replica.replication.membership.registration import read_shared_metadata
from replica.replication.state.replicated import TableState
from replica.storage.parts.file_names import DETACHED, INSERT_PREFIX, table_folder
from replica.storage.parts.part_files import load_part, verified_part
from replica.storage.parts.part_store import PartState

log = logging.getLogger(__name__)

_RESTORING = "restoring"
_PREFIX = f"{_RESTORING}_"
_RETRY_SECONDS = 1.0


async def check_registered(state: TableState, session: ServerSession) -> None:
    """Update `state.has_znodes` in one round trip. Raises TableIsReadOnly if this replica's znodes are missing."""
    znodes, full_name = state.znodes, state.full_name
    state.has_znodes = await session.exists(znodes.root) is not None
    if not state.has_znodes:
        table = await session.exists(znodes.table.root)
        gone = f"the znodes of replica {znodes.name}" if table is not None else "the znodes of the table"
        raise TableIsReadOnly(
            f"{gone} are gone from {znodes.table.root}: run SYSTEM RESTORE REPLICA {full_name} to recreate them"
        )


async def check_restorable(state: TableState) -> None:
    """Raises BadArguments when there is nothing to restore, KeeperException if that cannot be checked."""
    session = state.server.sessions.current
    if session is None:
        reason = state.server.sessions.last_error or "this server has no session with the coordinator"
        raise KeeperException(f"{state.full_name} cannot be restored: {reason}")
    if not state.is_readonly:
        raise BadArguments(f"Replica must be readonly to be restored, and {state.znodes.root} is active")
    try:
        await session.sync(state.znodes.root)
        present = await session.exists(state.znodes.root) is not None
    except CoordinationError as problem:
        raise KeeperException(f"{state.full_name} cannot be restored: {problem}") from problem
    if present:
        raise BadArguments(
            f"Replica path {state.znodes.root} is present, there is nothing to restore. If it is garbage, remove it "
            "with SYSTEM DROP REPLICA on another replica first"
        )


async def take_over_metadata(state: TableState) -> None:
    """Adopt the version of a table that still exists, with any ALTERs that this replica has missed.

    The caller holds `ddl_lock`. Raises IncompatibleColumns, MetadataMismatch, KeeperException and OSError.
    """
    session, table = state.server.sessions.current, state.znodes.table
    if session is None:
        raise KeeperException(f"{state.full_name} cannot be restored: the session was lost. Try again")
    try:
        shared = await read_shared_metadata(session, table)
        ids = await read_column_ids(session, table, shared.version)
    except NoNode:
        return
    except CoordinationError as problem:
        raise KeeperException(f"{state.full_name} cannot be restored: {problem}") from problem
    if (shared.version, ids) == (state.definition.metadata_version, state.definition.column_ids):
        return
    definition, structure = await state.environment.workers.run(
        "compile table", partial(shared.applied_to, state.definition, ids)
    )
    is_behind = state.definition.metadata_version < shared.version
    (structure if is_behind else state.structure).check_same(shared.metadata, shared.columns, table.root)
    await state.redefine(definition, structure)


async def put_parts_aside(state: TableState) -> None:
    """Detach every part; those that count are to be attached again. Raises OSError, and may be repeated.

    Active parts move last, or the parts that they cover would become active. The moves are durable, because part
    names are reused and an old part must not reappear under a newly registered name.
    """
    store, folder = state.store, table_folder(state.database, state.name)
    for part in store.parts():
        if part.state is not PartState.ACTIVE:
            await store.detach(part, "ignored")
    await state.environment.disk.fsync_folder(folder)
    for part in store.active_parts():
        await store.detach(part, _RESTORING)
        name = str(part.name)
        if await state.environment.disk.exists(f"{_detached(state)}/{name}"):
            # ClickHouse attaches by name, so it takes the older directory and leaves the part in NAME_try1.
            await store.detached.take_in(_waiting_path(state, part.name), name)
            await store.detached.set_aside(name, _RESTORING)
    await state.environment.disk.fsync_folder(folder)


async def has_waiting_parts(state: TableState) -> bool:
    """Whether RESTORE REPLICA has detached parts that it has not dealt with yet."""
    return bool(await _waiting_parts(state))


async def release_parts_if_joined(state: TableState, session: ServerSession) -> None:
    """Make the waiting parts of a replica that has joined ordinary detached ones, which ATTACH_PART entries can take.

    Call it after the clone, and before the queue runs. Raises CoordinationError and OSError.
    """
    waiting = await _waiting_parts(state)
    if waiting and not await _made_the_table(session, state.znodes):
        for name in waiting:
            await state.store.detached.take_in(_waiting_path(state, name), str(name))


async def attach_restored_parts(state: TableState, session: ServerSession) -> None:
    """Attach the parts that still wait after `release_parts_if_joined`, which are those of the first replica."""
    while session.alive:
        try:
            for name in await _waiting_parts(state):
                await _attach(state, session, name)
                await state.environment.disk.fsync_folder(_detached(state))
            state.restored.set()
            return
        except (ClickHouseError, CoordinationError, OSError) as problem:
            log.warning("%s: some parts were not reattached: %s", state.full_name, problem)
            await asyncio.sleep(_RETRY_SECONDS)


async def _made_the_table(session: ServerSession, znodes: ReplicaZnodes) -> bool:
    """Whether one transaction made the table and this replica, that is whether it is the first one."""
    table, replica = await session.get(znodes.table.root), await session.get(znodes.root)
    return table[1].czxid == replica[1].czxid


async def _waiting_parts(state: TableState) -> list[PartName]:
    disk, folder = state.environment.disk, _detached(state)
    entries = await disk.list(folder) if await disk.exists(folder) else []
    found = (PartName.try_parse(each.removeprefix(_PREFIX)) for each in entries if each.startswith(_PREFIX))
    return sorted(name for name in found if name is not None)


async def _attach(state: TableState, session: ServerSession, name: PartName) -> None:
    """Commit a copy of the part, then remove it from `detached/`."""
    environment, path, table = state.environment, _waiting_path(state, name), state.znodes.table
    earlier_record = table.deduplication_hash(f"{name.partition_id}_restored_{name}")  # of chsim up to 0.6.0
    if any(await session.get_many([f"{table.restored_parts}/{name}", earlier_record])):
        await environment.disk.remove(path)
        return
    try:
        job = partial(verified_part, await load_part(environment.disk, path), environment.codec)
        image = await environment.workers.run("verify restored part", job)
    except ClickHouseError as problem:
        log.error("%s: part %s is broken and stays detached: %s", state.full_name, name, problem)
        await state.store.detached.take_in(path, f"broken_{name}")
        return
    await ensure_path(session, table.restored_parts)
    piece = Piece(name.partition_id, image, restored_from=str(name))
    if state.structure.merging.mode and name.level:
        piece = replace(piece, level=1)  # its rows are already merged
    temporary = await state.store.write_temporary(INSERT_PREFIX, image)
    outcome = await state.requests.run_to_its_end(PartCommit(state, piece, temporary).run())
    if outcome.status is not InsertStatus.STORED:
        raise KeeperException(f"part {name} is not attached yet: {outcome.error}")
    await environment.disk.remove(path)


def _waiting_path(state: TableState, name: PartName) -> str:
    return f"{_detached(state)}/{_PREFIX}{name}"


def _detached(state: TableState) -> str:
    return f"{table_folder(state.database, state.name)}/{DETACHED}"
