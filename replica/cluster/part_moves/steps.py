"""The work of each state of a part move, forwards and in a rollback.

Any source replica can repeat a step. A log entry is created together with its barrier znode, so it is written once,
and every write checks the task's version, so none follows a KILL that it has not seen.

ClickHouse: PartMovesBetweenShardsOrchestrator.cpp, `stepEntry`.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import replace
from typing import Any

from coordinator.api import Check, Create, Delete, NoNode, Operation, Set, Watch
from replica.api.errors import KeeperException, LogicalError, NoReplicaHasPart, TimeoutExceeded
from replica.api.fault_points import Point
from replica.cluster.part_moves.statements import check_destination
from replica.protocol.log_entry import EntryType, LogEntry
from replica.protocol.part_move import MoveState, PartMove, barrier_path
from replica.protocol.part_name import PartName
from replica.protocol.znodes import TableZnodes
from replica.replication.keeper.block_number import BlockNumberLock, BlockNumbers
from replica.replication.keeper.entry_znode import entry_bytes, read_entry
from replica.replication.keeper.part_moves import Task, read_pins, unpinning
from replica.replication.keeper.session import ServerSession
from replica.replication.mutations.loading import load_mutations
from replica.replication.partition_commands.logged import find_logged, lagging_replicas
from replica.replication.state.replicated import TableState
from replica.storage.parts.checksums import PartHeader
from replica.storage.runtime.cancellation import to_the_end


class Step:
    """One attempt at the current state of a task."""

    def __init__(self, state: TableState, session: ServerSession, task: Task) -> None:
        self._state = state
        self._session = session
        self._task = task
        self._move = task.move
        self._source = state.znodes.table
        self._destination = task.move.destination
        self._barrier = barrier_path(task.path, task.move.state, rollback=task.move.rollback)

    async def run(self) -> tuple[PartMove, list[Operation]]:
        """Return the task's next value, and the operations to commit with it.

        Raises ClickHouseError and CoordinationError; the step is then repeated.
        """
        move = self._move
        if not move.state.can_roll_back if move.rollback else move.state is MoveState.TODO:
            raise KeeperException(f"No move reaches {move.state} with rollback = {move.rollback:d}: correct the task")
        if move.rollback:
            await self._undo()
        else:
            if move.state is MoveState.SOURCE_DROP_PRE_DELAY:
                await self._delay()
            if move.state.can_roll_back and (reason := await self._why_impossible()):
                return replace(move, rollback=True, cancel_reason=reason), []
            move = await self._advance()
        move = replace(move, state=move.next_state)
        if not move.state.is_final:
            return move, []
        # In one multi with the state: a repeated removal could hit the pins of the part's next move.
        return move, await unpinning(self._session, move.part_uuid, self._source, self._destination)

    async def _advance(self) -> PartMove:
        move = self._move
        match move.state:
            case MoveState.SYNC_SOURCE:
                await self._execute(self._source, self._entry(EntryType.SYNC_PINNED_PART_UUIDS))
            case MoveState.SYNC_DESTINATION:
                await self._execute(self._destination, self._entry(EntryType.SYNC_PINNED_PART_UUIDS))
            case MoveState.DESTINATION_FETCH:
                kind, shard = EntryType.CLONE_PART_FROM_SHARD, self._source.root
                await self._execute(self._destination, self._entry(kind, new_part=move.part_name, source_shard=shard))
            case MoveState.DESTINATION_ATTACH:
                entry = await self._attach_entry() or await to_the_end(self._log_attach())
                await self._execute(self._destination, entry)
                return replace(move, dst_part_name=str(entry.new_part))
            case MoveState.SOURCE_DROP:
                await self._execute(self._source, self._entry(EntryType.DROP_PART, new_part=move.part_name))
            case MoveState.SOURCE_DROP_POST_DELAY:
                await self._delay()
        return move

    async def _undo(self) -> None:
        """Drop the part from the destination if it was attached there. The other states have nothing to undo."""
        attach = await self._attach_entry() if self._move.state is MoveState.DESTINATION_ATTACH else None
        if attach is not None and await self._destination_has_pin():
            await self._execute(self._destination, self._entry(EntryType.DROP_PART, new_part=attach.new_part))

    async def _delay(self) -> None:
        """Give queries that began before the last change time to finish. A KILL ends the wait."""
        changed = Watch()
        stat = await self._session.exists(self._task.path, changed)
        if stat is not None and stat.version == self._task.version:
            with suppress(TimeoutError):
                async with asyncio.timeout(self._state.structure.settings.part_moves_between_shards_delay_seconds):
                    await changed.wait()

    # --- checks before the point of no return ----------------------------------------------------------------

    async def _why_impossible(self) -> str | None:
        """Return why going on would lose rows, or bring back rows that the source has dropped or must change."""
        state, name = self._state, self._move.part_name
        await self._session.sync(self._source.root)
        await load_mutations(state, self._session)
        await state.puller().pull()
        if state.queue.virtual_parts.containing(name) != name:
            return f"Part {name} was dropped or replaced on the source"
        if pending := state.mutations.pending_for(name):
            return f"Mutation {pending[0].id} must change part {name} on the source"
        if not await self._destination_has_pin():
            return f"The table at {self._destination.root} was dropped, or its pin was removed"
        if self._move.state is MoveState.SOURCE_DROP_PRE_DELAY and not await self._has_arrived():
            return f"No replica of {self._destination.root} has part {self._move.dst_part_name}"
        return None

    async def _destination_has_pin(self) -> bool:
        """False also for a new table at the same path, whose part names mean other rows."""
        return self._move.part_uuid in (await read_pins(self._session, self._destination)).uuids

    async def _has_arrived(self) -> bool:
        """An empty queue does not prove this: a lost part is replaced by an empty one."""
        attach = await self._attach_entry()
        if attach is None or attach.new_part is None:
            return False
        return await self._checksum(self._destination, attach.new_part) == attach.part_checksum

    async def _checksum(self, table: TableZnodes, name: PartName) -> str | None:
        """Return the part's checksum, if a replica has registered it."""
        replicas = map(table.replica, await self._session.children(table.replicas))
        found = await self._session.get_many([replica.part(str(name)) for replica in replicas])
        return next((PartHeader.parse(znode[0]).total for znode in found if znode is not None), None)

    # --- log entries -----------------------------------------------------------------------------------------

    def _entry(self, kind: EntryType, **fields: Any) -> LogEntry:
        replica = "" if kind is EntryType.ATTACH_PART else self._state.znodes.name
        return LogEntry(kind, int(self._state.now()), replica, log_entry_id=self._barrier, **fields)

    async def _attach_entry(self) -> LogEntry | None:
        path = barrier_path(self._task.path, MoveState.DESTINATION_ATTACH)
        try:
            return read_entry(path, *await self._session.get(path), self._state.structure.settings)
        except NoNode:
            return None

    async def _log_attach(self) -> LogEntry:
        """Allocate a block number in the destination as an insert does, so that a DROP PARTITION can cancel it."""
        session, destination, name = self._session, self._destination, self._move.part_name
        part, checksum = self._state.store.get(name), await self._checksum(self._source, name)
        if part is None or checksum is None:
            raise NoReplicaHasPart(f"Replica {self._state.znodes.name} does not have part {name} at the moment")
        await check_destination(self._state, session, destination, part.metadata_version)
        if not (replicas := await session.children(destination.replicas)):
            raise NoNode(destination.replicas)
        lock = await BlockNumbers(destination.replica(replicas[0])).allocate(session, name.partition_id, ())
        if not isinstance(lock, BlockNumberLock):
            raise LogicalError("A block without deduplication ids cannot be a duplicate")
        new_name = PartName.inserted(name.partition_id, lock.number)
        entry = self._entry(EntryType.ATTACH_PART, new_part=new_name, part_checksum=checksum)
        try:
            await self._log(destination, entry, Delete(lock.path))
        finally:
            await lock.release()
        return entry

    async def _log(self, table: TableZnodes, entry: LogEntry, *more: Operation) -> bytes:
        text = entry_bytes(entry, self._state.structure.settings)
        await self._session.multi_checked(
            [
                Check(self._task.path, self._task.version),
                Create(self._barrier, text),
                Set(table.log, b""),
                Create(f"{table.log}/log-", text, sequential=True),
                *more,
            ]
        )
        await self._state.reach(Point.AFTER_PART_MOVE_ENTRY)
        return text

    async def _execute(self, table: TableZnodes, entry: LogEntry) -> None:
        """Log the entry unless an earlier attempt did. Raises TimeoutExceeded until all replicas have executed it."""
        try:
            text, _ = await self._session.get(self._barrier)
        except NoNode:
            text = await self._log(table, entry)
        logged = await find_logged(self._session, table, text)
        if lagging := await lagging_replicas(self._session, table, logged):
            raise TimeoutExceeded(f"Some replicas haven't processed event: {lagging}, will retry later.")
