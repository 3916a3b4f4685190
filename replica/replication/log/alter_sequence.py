"""The order in which a replica executes ALTERs (ClickHouse: ReplicatedMergeTreeAltersSequence.cpp).

Metadata of version n, then its mutation, then metadata of version n + 1. The order is derived from the queue and the
mutations each time, so a killed mutation or a restart cannot leave it out of step.
"""

from __future__ import annotations

from replica.protocol.log_entry import EntryType
from replica.replication.scheduling.postponement import Postponement, Wait
from replica.replication.scheduling.queue import QueuedEntry
from replica.replication.state.mutations import Mutation
from replica.replication.state.replicated import TableState


def why_out_of_sequence(state: TableState, queued: QueuedEntry) -> Postponement | None:
    """Return why an entry has to wait for an ALTER, or None."""
    match queued.entry.type:
        case EntryType.ALTER_METADATA:
            text = _metadata_waits(state, queued)
        case EntryType.MUTATE_PART:
            text = _data_waits(state, queued)
        case _:
            return None
    return Postponement(Wait.ALTER, None, text) if text else None


def _metadata_waits(state: TableState, queued: QueuedEntry) -> str | None:
    version = queued.entry.alter_version
    earlier = [each.entry.alter_version for each in _alters(state) if each.entry.alter_version < version]
    if version > state.definition.metadata_version:
        earlier += [each.entry.alter_version for each in _rewrites_before(state, version)]
    if not earlier:
        return None
    return (
        f"Cannot execute alter metadata {queued.znode_name} with version {version} "
        f"because another alter {min(earlier)} must be executed before"
    )


def _data_waits(state: TableState, queued: QueuedEntry) -> str | None:
    entry = queued.entry
    if entry.alter_version > state.definition.metadata_version:
        return (
            f"Cannot execute alter data {queued.znode_name} with version {entry.alter_version} "
            "because metadata still not altered"
        )
    # A mutation may use what an earlier entry adds. It does not wait for an entry that is waiting for it.
    for alter in _alters(state):
        version = alter.entry.alter_version
        is_awaited = any(each.is_pending_for(entry.source_parts[0]) for each in _rewrites_before(state, version))
        if alter.znode_name < queued.znode_name and not is_awaited:
            return f"Cannot execute {queued.znode_name} because alter {version} must be executed before"
    return None


def _alters(state: TableState) -> list[QueuedEntry]:
    return [each for each in state.queue if each.entry.type is EntryType.ALTER_METADATA]


def _rewrites_before(state: TableState, version: int) -> list[Mutation]:
    return [each for each in state.mutations.unfinished() if 0 <= each.entry.alter_version < version]
