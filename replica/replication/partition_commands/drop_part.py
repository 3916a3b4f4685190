"""DROP and DETACH PART: one part, and only as long as nothing is being made of it.

ClickHouse: StorageReplicatedMergeTree.cpp, `dropPartImpl`.
"""

from __future__ import annotations

from coordinator.api import BadVersion, Check, Create, Delete, MultiFailed, NoNode, Operation, Set
from replica.api.commands import DropPart
from replica.api.errors import NoSuchDataPart, PartIsTemporarilyLocked
from replica.protocol.log_entry import EntryType, LogEntry
from replica.protocol.part_name import PartName
from replica.replication.keeper.batches import can_delete_with
from replica.replication.keeper.dedup_ids import ids_inside, remove_ids_inside
from replica.replication.partition_commands.drop_partition import TRIES, too_many_tries
from replica.replication.partition_commands.logged import Logged, check_alter_sync, wait_until_done
from replica.replication.quorum.dropping import refuse_quorum_part
from replica.replication.state.replicated import TableState
from replica.storage.parts.part_store import PartState


async def drop_part(state: TableState, command: DropPart) -> None:
    """Write the entry and wait for it.

    Raises BadDataPartName, NoSuchDataPart, PartIsTemporarilyLocked, CannotAssignAlter, what `wait_until_done` raises,
    and CoordinationError.
    """
    check_alter_sync(command.alter_sync)
    name = PartName.parse(command.part)
    for _ in range(TRIES):
        entry = await log_drop_part(state, name, command.detach)
        if entry is not None:
            await wait_until_done(state, [entry], command.alter_sync, command.inactive_timeout)
            return
    raise too_many_tries(state)


async def log_drop_part(state: TableState, name: PartName, detach: bool) -> Logged | None:
    """What is in the log now; None when the log, or an id, has changed meanwhile.

    The log version is that of the pull behind the decision, which rules out a later merge of the part.
    """
    session, table = state.writable_session(), state.znodes.table
    log_version = await state.puller().pull()
    pinned = await state.pinned_parts(session)
    check_droppable(state, name)
    if name in pinned:
        raise PartIsTemporarilyLocked(f"{pinned[name]}: wait for its move to another shard, or kill that move")
    await refuse_quorum_part(session, table, name)
    entry = LogEntry(
        type=EntryType.DROP_PART,
        create_time=int(state.now()),
        source_replica=state.znodes.name,
        new_part=name,
        is_detach=detach,
    )
    create = Create(f"{table.log}/log-", entry.to_text().encode(), sequential=True)
    logging: list[Operation] = [Check(table.log, log_version), create, Set(table.log, b"")]
    ids = await ids_inside(session, table, name, or_of_no_part=True)
    is_atomic = can_delete_with(session, ids, logging)
    forget = [*map(Delete, ids)] if is_atomic else []
    try:
        results = await session.multi([*forget, *logging])
    except MultiFailed as failure:
        if isinstance(failure.error, BadVersion | NoNode):
            return None
        raise failure.error from failure
    if not is_atomic:
        # After a crash here, the first replica to execute the entry removes the rest before it drops the rows.
        await remove_ids_inside(session, table, name)
    return Logged.made(entry, results[len(forget) + 1])


def check_droppable(state: TableState, name: PartName) -> None:
    """Raise NoSuchDataPart or PartIsTemporarilyLocked unless the part is active and the queue leaves it alone."""
    part = state.store.get(name)
    if part is None or part.state is not PartState.ACTIVE:
        raise NoSuchDataPart(f"Part {name} is not an active part of {state.full_name} here, so it cannot be dropped")
    covering = state.queue.virtual_parts.containing(name)
    if covering is None and name in state.parts_to_check.uncertain:
        raise PartIsTemporarilyLocked(f"The status of the insert of part {name} is unknown until the part is checked")
    if covering is None or covering.is_fake_drop_range:
        raise PartIsTemporarilyLocked(f"Part {name} is already scheduled to be dropped")
    if covering != name:
        raise PartIsTemporarilyLocked(f"Part {name} has already been assigned a merge into {covering}")
    for queued in state.queue:
        replace = queued.entry.replace_range
        if replace is not None and any(not each.new.is_disjoint(name) for each in replace.parts):
            raise PartIsTemporarilyLocked(f"Part {name} comes from {queued.znode_name}, an unfinished REPLACE_RANGE")
