"""A part that no replica has, nor will ever have: an empty one of its name takes its place, and the loss is counted.

Without it the queue would wait for the part for ever, and with the queue every merge over it. ClickHouse:
StorageReplicatedMergeTree.cpp, `createEmptyPartInsteadOfLost`. The part's deduplication ids stay, so a repeated
insert of its rows is dropped.
"""

from __future__ import annotations

import logging

from coordinator.api import (
    BadVersion,
    Check,
    CheckNotExists,
    CoordinationError,
    Create,
    MultiFailed,
    NodeExists,
    Operation,
    SessionLost,
    Set,
)
from replica.api.errors import ClickHouseError, NoReplicaHasPart
from replica.protocol.part_name import PartName
from replica.protocol.znodes import TableZnodes
from replica.replication.keeper.session import ServerSession
from replica.replication.operations.commit_part import nobody_has
from replica.replication.quorum.insert_quorum import failed_path
from replica.replication.state.replicated import Puller, TableState
from replica.storage.parts.checksums import PartHeader
from replica.storage.parts.file_names import EMPTY_PREFIX
from replica.storage.parts.part_files import build_part
from replica.storage.parts.part_store import StoredPart, TemporaryPart
from replica.storage.runtime.cancellation import to_the_end
from replica.storage.telemetry.part_log import PartEventType

log = logging.getLogger(__name__)


async def replace_by_empty_part(state: TableState, session: ServerSession, puller: Puller, name: PartName) -> bool:
    """Register an empty part in place of one that is lost for ever; False if it turns out not to be needed.

    The caller has looked for the part at every replica. In one multi: no replica registers it meanwhile, nothing is
    dropped or merged meanwhile, no replica joins, and the loss is counted. Raises Aborted while the log may not be
    copied, CoordinationError and OSError.
    """
    schema = state.structure.schema.stored
    image = build_part(schema.arrow_schema.empty_table(), schema, state.environment.codec)
    temporary = await state.store.write_temporary(EMPTY_PREFIX, image)
    return await to_the_end(_commit(state, session, puller, temporary, name))


async def _commit(
    state: TableState, session: ServerSession, puller: Puller, temporary: TemporaryPart, name: PartName
) -> bool:
    try:
        part = await state.store.publish(temporary, name, state.now())
    except (ClickHouseError, OSError):
        await state.store.discard(temporary)
        raise
    try:
        replaced = await _register(state, session, puller, name, temporary.image.header)
    except SessionLost:
        state.unsettled_parts.add(name)
        raise
    except (ClickHouseError, CoordinationError):
        await _withdraw(state, part, temporary)
        raise
    if not replaced:
        await _withdraw(state, part, temporary)
        return False
    state.activate(part)
    _tell(state, part)
    return True


async def _withdraw(state: TableState, part: StoredPart, temporary: TemporaryPart) -> None:
    await state.store.discard(await state.store.withdraw(part, temporary.image))


async def _register(
    state: TableState, session: ServerSession, puller: Puller, name: PartName, header: PartHeader
) -> bool:
    table = state.znodes.table
    while True:
        log_version = await puller.pull()
        if not _is_needed(state, name):
            return False
        _, replicas_stat = await session.get(table.replicas)
        count, count_stat = await session.get(table.lost_part_count)
        operations: list[Operation] = [
            *nobody_has(state, await _replicas(session, table), name),
            Create(state.znodes.part(str(name)), header.to_bytes()),
            CheckNotExists(failed_path(table, name)),
            Check(table.log, log_version),
            Check(table.replicas, replicas_stat.version),
            Set(table.lost_part_count, str(int(count or b"0") + 1).encode(), count_stat.version),
        ]
        try:
            await session.multi_checked(operations)
            return True
        except MultiFailed as failure:
            if isinstance(failure.error, NodeExists):
                return False  # a replica has it now, or it has failed its quorum
            if not isinstance(failure.error, BadVersion):
                raise failure.error from failure


async def _replicas(session: ServerSession, table: TableZnodes) -> list[str]:
    """Those that can have parts: one whose drop was interrupted cannot."""
    names = await session.children(table.replicas)
    found = await session.get_many([table.replica(name).parts for name in names])
    return [name for name, answer in zip(names, found, strict=True) if answer is not None]


def _is_needed(state: TableState, name: PartName) -> bool:
    """Whether the queue leads to the part or one that covers it, and not to its being dropped."""
    return state.queue.virtual_parts.containing(name) is not None and state.queue.is_going_to_be_dropped(name) is None


def _tell(state: TableState, part: StoredPart) -> None:
    loss = NoReplicaHasPart(
        f"Part {part.name} is lost forever: no replica has it or can produce it. It is replaced by an empty part"
    )
    log.error("%s: %s", state.full_name, loss)
    state.part_log.add(
        PartEventType.NEW_PART,
        str(part.name),
        part.name.partition_id,
        size_in_bytes=part.bytes_on_disk,
        error=loss.code,
        exception=loss.message,
    )
