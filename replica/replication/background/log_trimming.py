"""Trim the replication log: delete the entries that every replica has copied into its queue.

An offline replica holds the log back, so that it can catch up when it returns. To bound the log, it is marked as lost
once it has missed more than `max_replicated_logs_to_keep` entries. The log then no longer waits for it, and it must
clone another replica (`lost_replica.py`).

ClickHouse: ReplicatedMergeTreeCleanupThread.cpp, `clearOldLogs`, `markLostReplicas`.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

from coordinator.api import BadVersion, Check, Delete, MultiFailed, NoNode, Set
from replica.api.errors import AllReplicasLost, ReplicaStatusChanged
from replica.definition.metadata.settings import MergeTreeSettings
from replica.protocol.znodes import TableZnodes
from replica.replication.keeper.batches import delete_batches
from replica.replication.keeper.session import ServerSession
from replica.replication.state.replicated import TableState
from replica.storage.runtime.environment import drawn_factor

log = logging.getLogger(__name__)

_VICTIMS_IN_MULTI = 401


@dataclass(frozen=True, slots=True)
class LogReader:
    """One replica's position in the log, from its znodes. `is_lost` is None if its release has no such znode."""

    name: str
    host_version: int
    log_pointer: int
    is_lost: bool | None
    is_active: bool

    @property
    def is_recovering(self) -> bool:
        """Whether the replica is cloning another one, or is about to."""
        return self.is_active and self.is_lost is True

    def falls_behind(self, keep_mark: str) -> bool:
        """Return whether the replica is to be marked as lost: it is offline, and needs entries before `keep_mark`."""
        return not self.is_active and self.is_lost is False and _entry_name(self.log_pointer) < keep_mark


@dataclass(frozen=True, slots=True)
class Trimming:
    """A plan: the log entries to delete, in ascending order, and the replicas that will miss them.

    The replicas in `to_mark` must first be marked as lost, and those in `marked` already are. Both map a name to the
    version of its `host` znode. A replica writes that znode when it becomes active, so if a version has changed,
    nothing may be deleted.
    """

    victims: list[str]
    to_mark: Mapping[str, int]
    marked: Mapping[str, int]


def plan_trimming(
    log_names: Sequence[str], readers: Sequence[LogReader], settings: MergeTreeSettings
) -> Trimming | None:
    """Choose which of the ascending `log_names` to delete. Return None if none; no replica is then marked either.

    Raises AllReplicasLost if the plan would leave only lost replicas, since they would have none to clone.
    """
    if not log_names:
        return None
    keep_mark = log_names[max(0, len(log_names) - settings.max_replicated_logs_to_keep)]
    behind = [reader for reader in readers if reader.falls_behind(keep_mark)]
    waited_for = [reader for reader in readers if reader not in behind and (reader.is_active or not reader.is_lost)]
    if any(reader.is_recovering for reader in readers):
        waited_for += behind  # one of them may be the one that is being cloned
    victims = list(log_names[: max(0, len(log_names) - settings.min_replicated_logs_to_keep)])
    if waited_for:
        first_needed = _entry_name(min(reader.log_pointer for reader in waited_for))
        victims = [name for name in victims if name < first_needed]
    if not victims:
        return None
    if len(behind) == sum(not reader.is_lost for reader in readers):
        raise AllReplicasLost("All replicas are lost or behind the retained log, so the log is not trimmed")
    lost = [reader for reader in readers if reader.is_lost and not reader.is_active]
    return Trimming(victims, _host_versions(behind), _host_versions(lost))


def _entry_name(number: int) -> str:
    return f"log-{number:010d}"


def _host_versions(readers: Sequence[LogReader]) -> dict[str, int]:
    return {reader.name: reader.host_version for reader in readers}


# --- in the coordination service -----------------------------------------------------------------------------


async def trim_log(state: TableState, session: ServerSession) -> int:
    """Delete the log entries that are no longer needed, and return their number.

    Raises AllReplicasLost, CoordinationError, and ReplicaStatusChanged if a replica became active before it was
    marked as lost. The next cleanup tries again.
    """
    table, settings = state.znodes.table, state.structure.settings
    # The threshold is random, so that the replicas do not all start to trim at once.
    factor = drawn_factor(state.environment.chance, "length of the log", 1.05, 1.15)
    log_stat = await session.exists(table.log)
    if log_stat is None or log_stat.num_children < int(settings.min_replicated_logs_to_keep * factor):
        return 0
    _, replicas_stat = await session.get(table.replicas)
    replicas = await session.children(table.replicas)
    log_names = await session.children(table.log)
    readers = await _read(session, table, replicas)
    trimming = plan_trimming(log_names, readers, settings)
    if trimming is None:
        return 0
    await _mark_lost(session, table, trimming.to_mark)
    checks = [Check(table.replica(name).host, version) for name, version in _all_lost(trimming)]
    return await _remove(session, table, trimming.victims, [*checks, Check(table.replicas, replicas_stat.version)])


def _all_lost(trimming: Trimming) -> list[tuple[str, int]]:
    return sorted({**trimming.to_mark, **trimming.marked}.items())


async def _read(session: ServerSession, table: TableZnodes, replicas: Sequence[str]) -> list[LogReader]:
    """Read in order, `is_active` last: a replica that becomes active later changes its host version."""
    readers = [await _read_one(session, table, name) for name in replicas]
    # A clone takes over a pointer while the others are read.
    return [
        replace(reader, log_pointer=(await _read_one(session, table, reader.name)).log_pointer)
        if reader.is_recovering
        else reader
        for reader in readers
    ]


async def _read_one(session: ServerSession, table: TableZnodes, name: str) -> LogReader:
    znodes = table.replica(name)
    host, pointer, is_lost, is_active = await session.get_many(
        [znodes.host, znodes.log_pointer, znodes.is_lost, znodes.is_active]
    )
    if host is None or pointer is None:
        raise NoNode(znodes.root)  # it is being dropped
    return LogReader(
        name,
        host[1].version,
        int(pointer[0] or b"0"),
        None if is_lost is None else is_lost[0] != b"0",
        is_active is not None,
    )


async def _mark_lost(session: ServerSession, table: TableZnodes, host_versions: Mapping[str, int]) -> None:
    for name, version in sorted(host_versions.items()):
        znodes = table.replica(name)
        try:
            await session.multi([Check(znodes.host, version), Set(znodes.is_lost, b"1")])
        except MultiFailed as failure:
            if isinstance(failure.error, BadVersion):
                raise ReplicaStatusChanged(
                    f"Replica {znodes.root} became active, so it was not marked lost"
                ) from failure
            raise failure.error from failure
        log.warning("replica %s has missed too much of the log and is marked lost", znodes.root)


async def _remove(session: ServerSession, table: TableZnodes, victims: list[str], checks: list[Check]) -> int:
    removed = 0
    for batch in delete_batches(session, map(table.log_entry, victims), checks, _VICTIMS_IN_MULTI):
        try:
            await session.multi([*map(Delete, batch), *checks])
        except MultiFailed as failure:
            if isinstance(failure.error, NoNode):
                break  # another replica is removing them
            raise failure.error from failure
        removed += len(batch)
    return removed
