"""One sentence for each write to the coordinator that a learner cares about. Other writes get none."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence

from clickhouse_sim.simulation.frames.frame import Change, Kind, Lock
from clickhouse_sim.simulation.frames.znodes import log_row
from clickhouse_sim.timeline.requests import (
    BLOCK_ID,
    BLOCK_NUMBER,
    LOCK,
    LOG_ENTRY,
    LOG_POINTER,
    MUTATION,
    PART,
    PARTITION,
    TABLE_PATH,
    has_failed,
    matching,
    registered_parts,
    short_ids,
    znode_name,
)
from replica.api.commands.traces import TracedOperation, TracedRequest
from replica.protocol.plurals import counted
from replica.protocol.znodes import sequence_number

_QUEUE_ENTRY = re.compile(r".*/replicas/[^/]+/queue/queue-\d*")
_LOST_PART_COUNT = re.compile(r".*/lost_part_count")
_WRITTEN_LOG_ENTRY = re.compile(r".*/log/log-\d+")


def sent(request: TracedRequest) -> Change | None:
    """Describe a multi that takes a block number or writes the log. Others are steps only when they arrive."""
    name = request.server
    if matching(request, BLOCK_NUMBER, "Create"):
        purpose = "checks the block id and takes" if matching(request, BLOCK_ID) else "takes"
        return Change(Kind.ASKS_FOR_NUMBER, name, f"{name} sends a multi that {purpose} a block number.")
    if entries := matching(request, LOG_ENTRY, "Create"):
        if parts := registered_parts(request):
            return Change(Kind.SENDS_ENTRY, name, f"{name} sends the multi that commits {_names(parts)}.")
        return Change(Kind.SENDS_ENTRY, name, f"{name} sends a multi that logs {_entries(entries)}.")
    return None


def applied(request: TracedRequest, stored_ids: Mapping[str, str]) -> Change | None:
    """Describe an answered write. `stored_ids` has the part that each of its block ids named before it, by path."""
    found = _accepted(request, stored_ids) if request.is_ok else _refused(request, stored_ids)
    return None if found is None else Change(found[0], request.server, found[1])


def expired(name: str, session_id: int, locks: Sequence[Lock]) -> Change:
    removed = "its ephemeral znodes"
    if locks:
        listed = ", ".join(f"{lock.name} in partition {lock.partition}" for lock in locks)
        removed = f"the lock {listed}" if len(locks) == 1 else f"the locks {listed}"
        removed += ", like every ephemeral znode of that session"
    text = f"Session s{session_id} of {name} has expired, so the coordinator removes {removed}."
    return Change(Kind.LOSES_SESSION, name, text)


def _refused(request: TracedRequest, stored_ids: Mapping[str, str]) -> tuple[Kind, str] | None:
    failed = next(filter(has_failed, request.operations), None)
    if failed is None or not request.is_multi:
        return None
    start = f"The coordinator refuses the multi of {request.server}"
    if failed.error == "ZNODEEXISTS" and failed.path in stored_ids:
        block_id, part = short_ids(znode_name(failed.path)), stored_ids[failed.path]
        return Kind.FINDS_DUPLICATE, f"{start}: {part} has the block id {block_id}, so this is a duplicate."
    if failed.error == "ZNODEEXISTS" and PARTITION.fullmatch(failed.path):
        return Kind.IS_REFUSED, f"{start}: the counter of partition {znode_name(failed.path)} exists already."
    if failed.error == "ZNODEEXISTS" and PART.fullmatch(failed.path):
        replica, _, part = failed.path.split("/")[-3:]
        return Kind.IS_REFUSED, f"{start}: {replica} has registered {part} meanwhile. This race is normal."
    if failed.error == "ZBADVERSION" and znode_name(failed.path) == "log":
        return Kind.IS_REFUSED, f"{start}: the log has changed since {request.server} read it. This race is normal."
    if table := TABLE_PATH.match(f"{failed.path}/-"):
        return Kind.IS_REFUSED, f"{start}: {failed.error} at {failed.path.removeprefix(f'{table[1]}/')}."
    return None


def _accepted(request: TracedRequest, stored_ids: Mapping[str, str]) -> tuple[Kind, str] | None:
    name = request.server
    if numbers := matching(request, BLOCK_NUMBER, "Create"):
        start = f"The block id is new, so {name}" if stored_ids else name
        return Kind.GETS_NUMBER, f"{start} gets {_numbers(numbers)}, locked by its session s{request.session_id}."
    if entries := matching(request, LOG_ENTRY, "Create"):
        return _logged(request, entries)
    if copied := matching(request, _QUEUE_ENTRY, "Create"):
        if pointers := matching(request, LOG_POINTER, "Set"):
            moved = f"and moves its log pointer to {pointers[0].data}"
            return Kind.COPIES, f"{name} copies {_entries(copied)} from the log into its queue, {moved}."
        return Kind.OTHER, f"{name} adds {_entries(copied)} to its queue."
    if parts := registered_parts(request):
        if matching(request, _LOST_PART_COUNT, "Set"):
            ending = ", and removes its block id" if stored_ids else ""
            return (
                Kind.REGISTERS,
                f"No replica has {_names(parts)}, so {name} replaces it with an empty part{ending}.",
            )
        return Kind.REGISTERS, f"{name} now has {_names(parts)}, and registers it in the coordinator."
    if done := matching(request, _QUEUE_ENTRY, "Remove"):
        return Kind.FINISHES, f"{name} is done with {_names(done)}, and removes it from its queue."
    if mutations := matching(request, MUTATION, "Create"):
        return Kind.OTHER, f"{name} adds mutation {_names(mutations)}."
    if ids := matching(request, BLOCK_ID, "Remove"):
        what = f"the block id of {stored_ids[ids[0].path]}" if len(ids) == 1 else f"{len(ids)} block ids"
        return Kind.EVICTS, f"{name} removes {what} from the window, so a retry would not be recognized."
    if locks := matching(request, LOCK, "Remove"):
        return Kind.RELEASES_NUMBER, f"{name} removes its lock on {_numbers(locks)}."
    if partitions := matching(request, PARTITION, "Create"):
        return Kind.OTHER, f"{name} creates the block number counter of partition {_names(partitions)}."
    if trimmed := matching(request, _WRITTEN_LOG_ENTRY, "Remove"):
        return Kind.OTHER, f"{name} trims {_names(trimmed)} from the log."
    if parts := matching(request, PART, "Remove"):
        return Kind.OTHER, f"{name} unregisters {_names(parts)}."
    return None


def _logged(request: TracedRequest, entries: list[TracedOperation]) -> tuple[Kind, str]:
    name, parts = request.server, registered_parts(request)
    if not parts:
        return Kind.APPENDS, f"{name} appends {_names(entries)} to the log: {_entries(entries)}."
    effects = [f"appends {_names(entries)}"]
    if matching(request, LOCK, "Remove"):
        effects.append("removes the lock")
    if matching(request, BLOCK_ID, "Create"):
        effects.append("stores the block id")
    return Kind.COMMITS, f"{name} commits {_names(parts)}: one multi {', '.join(effects)} and registers the part."


def _names(operations: list[TracedOperation]) -> str:
    return _listed([znode_name(operation.path_created or operation.path) for operation in operations])


def _entries(operations: list[TracedOperation]) -> str:
    rows = (log_row("", operation.data) for operation in operations)
    return _listed([f"{row.type} {row.part}".rstrip() for row in rows])


def _numbers(locks: list[TracedOperation]) -> str:
    return _listed(
        [
            f"block number {sequence_number(lock.path_created or lock.path)} of partition {_partition(lock)}"
            for lock in locks
        ]
    )


def _partition(lock: TracedOperation) -> str:
    return lock.path.split("/")[-2]


def _listed(items: list[str]) -> str:
    if len(items) > 2:
        return f"{items[0]} and {counted(len(items) - 1, 'other')}"
    return " and ".join(items)
