"""What a recovering replica needs from the entries that it skips, beyond the stored metadata.

ClickHouse ignores them, so a shard whose replicas all recover never gets the ALTERs of its replicated tables.
Here that happens only if the entries are trimmed. All functions raise CoordinationError and ClickHouseError.
"""

from __future__ import annotations

import logging
from contextlib import suppress
from dataclasses import replace

from coordinator.api import Create, MultiFailed
from replica.api.commands import AlterTable, AttachTable, DetachTable
from replica.api.errors import Aborted, CannotParseText, ClickHouseError, NotEnoughSpace, TableIsBeingRestarted
from replica.cluster.database import log
from replica.cluster.database.execution import Execution, LocalDatabase
from replica.cluster.database.metadata import uuid_of_metadata
from replica.cluster.database.znodes import DatabaseZnodes
from replica.cluster.ddl_queue.entry import DatabaseTask, DdlEntry
from replica.cluster.ddl_queue.once_per_shard import RETRIED_CODES
from replica.cluster.ddl_queue.statements import Compiled
from replica.replication.keeper.session import ServerSession

_PASSING_CODES = RETRIED_CODES | {Aborted.code, NotEnoughSpace.code, TableIsBeingRestarted.code}

_log = logging.getLogger(__name__)


async def recover_tables(session: ServerSession, znodes: DatabaseZnodes, local: LocalDatabase, pointer: int) -> int:
    """Bring the tables from the entry `pointer` to the last committed one, and return its number."""
    end, metadata = await log.metadata_snapshot(session, znodes)
    tasks = [znodes.task(number) for number in await log.entry_numbers(session, znodes) if number <= end]
    outdated = await _outdated_detached(session, znodes, local, tasks, pointer)
    names = {uuid_of_metadata(text): name for name, text in metadata.items()}
    alters = [
        (task, names[uuid], before)
        for task, before in await _unexecuted_alters(session, znodes, tasks)
        if (uuid := uuid_of_metadata(before)) in names
    ]
    if alters:
        # A missing table starts with its shard's structure, as on a replica that is still following the log.
        present = {names.get(table.uuid) for table in local.tables().values()}
        earlier = {name: before for _, name, before in reversed(alters) if name not in present}
        await local.recover(metadata | earlier, end, outdated)
        for task, name, _ in alters:
            await _execute_alter(session, znodes, local, task, name)
    await local.recover(metadata, end, outdated)
    return end


async def _outdated_detached(
    session: ServerSession, znodes: DatabaseZnodes, local: LocalDatabase, tasks: list[DatabaseTask], pointer: int
) -> set[str]:
    """Return the detached tables that the other replicas may have attached or replaced meanwhile."""
    if not (detached := local.detached()):
        return set()
    named = set()
    for task in (task for task in tasks if task.number >= pointer):
        znode, committed = await session.get_many([task.root, task.committed])
        with suppress(CannotParseText):  # recovery is the way past such an entry
            # The entry at the pointer may be committed without being stored locally.
            verbs = ("ATTACH",) if task.number == pointer else ("ATTACH", "DETACH")
            if znode and committed and (entry := DdlEntry.from_bytes(znode[0])).query.startswith(verbs):
                commands = (await local.compile("", entry)).commands
                named |= {command.table for command in commands if isinstance(command, AttachTable | DetachTable)}
    end, kept = await log.read_numbers(session, znodes.max_log_ptr, znodes.logs_to_keep)
    return detached if pointer + kept < end else detached & named


async def _unexecuted_alters(
    session: ServerSession, znodes: DatabaseZnodes, tasks: list[DatabaseTask]
) -> list[tuple[DatabaseTask, str]]:
    """Return each with its table's previous metadata, except those from before the shard's oldest replica."""
    replicas = [replace(znodes, name=name) for name in await session.children(znodes.replicas)]
    paths = [replica.max_log_ptr_at_creation for replica in replicas if replica.shard == znodes.shard]
    first = min(await log.read_numbers(session, *paths), default=0)
    if not (tasks := [task for task in tasks if task.number > first]):
        return []
    found = await session.get_many([path for task in tasks for path in (task.shards, _executed(task, znodes))])
    return [
        (task, shards[0].decode(errors="surrogateescape"))
        for task, shards, executed in zip(tasks, found[::2], found[1::2], strict=True)
        if shards and shards[0] and not executed
    ]


async def _execute_alter(
    session: ServerSession, znodes: DatabaseZnodes, local: LocalDatabase, task: DatabaseTask, table: str
) -> None:
    """An ALTER that the table refuses is given up for the shard, so that no replica executes it out of order."""
    try:
        entry = DdlEntry.from_bytes((await session.get(task.root))[0])
        if isinstance(alter := (await local.compile("", entry)).commands[0], AlterTable):
            statement = Compiled([replace(alter, table=table)])
            await Execution(session, znodes, local, task, entry, statement, is_recovery=True).run()
    except ClickHouseError as problem:
        if problem.code in _PASSING_CODES:
            raise
        _log.warning("shard %s skips %s: %s", znodes.shard, task.root, problem)
        with suppress(MultiFailed):
            await session.multi_checked([Create(_executed(task, znodes), znodes.name.encode())])


def _executed(task: DatabaseTask, znodes: DatabaseZnodes) -> str:
    return f"{task.shards}/{znodes.shard}/executed"
