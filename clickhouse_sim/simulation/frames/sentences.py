"""The events of the writes to the coordinator that a learner cares about. Other writes have none."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from functools import partial

from clickhouse_sim.simulation.frames.frame import Lock
from clickhouse_sim.simulation.frames.znodes import log_row, source_parts
from clickhouse_sim.simulation.world.events import Event, Kind, QueueEntry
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
    table_path_of,
    znode_name,
)
from coordinator.clients.local_service import Exchange
from replica.api.commands.traces import TracedOperation, TracedRequest
from replica.protocol.plurals import counted
from replica.protocol.znodes import sequence_number

QUEUE_ENTRY = re.compile(r".*/replicas/[^/]+/queue/queue-\d*")
_IS_LOST = re.compile(r"(.+)/replicas/([^/]+)/is_lost")
_LOST_PART_COUNT = re.compile(r".*/lost_part_count")
_WRITTEN_LOG_ENTRY = re.compile(r".*/log/log-\d+")


def sent(request: TracedRequest) -> Event | None:
    """Describe a multi that takes a block number or writes the log. Others are steps only when they arrive."""
    name = request.server
    if matching(request, BLOCK_NUMBER, "Create"):
        purpose = "checks the block id and takes" if matching(request, BLOCK_ID) else "takes"
        return Event(Kind.ASKS_FOR_NUMBER, name, f"{name} sends a multi that {purpose} a block number.")
    if entries := matching(request, LOG_ENTRY, "Create"):
        if parts := registered_parts(request):
            return Event(Kind.SENDS_ENTRY, name, f"{name} sends the multi that commits {_names(parts)}.")
        return Event(Kind.SENDS_ENTRY, name, f"{name} sends a multi that logs {_entries(entries)}.")
    return None


def applied(request: TracedRequest, before: Mapping[str, str]) -> Iterator[Event]:
    """Describe an answered write. Of several effects, the first is the step.

    `before` has the earlier data of its block ids and queue entries, by path.
    """
    if not request.is_ok:
        if refusal := _refused(request, before):
            yield refusal
        return
    for position, event in enumerate(_accepted(request, before)):
        event.is_step = position == 0
        yield event


def lost_or_cloned(request: TracedRequest) -> Iterator[tuple[str, Event]]:
    """Describe the changes of `is_lost`, each with the path of its table."""
    for operation in request.operations:
        if request.is_ok and operation.op_num == "Set" and (found := _IS_LOST.fullmatch(operation.path)):
            table, replica = found.groups()
            if operation.data == "1":
                yield table, Event(Kind.IS_LOST, replica, f"{replica} is lost, marked by {request.server}")
            else:
                yield table, Event(Kind.CLONES, request.server, f"{request.server} has cloned another replica")


def opened(exchange: Exchange) -> Event:
    text = f"{exchange.client} opens session s{exchange.session_id}, timeout {exchange.message} ms"
    return Event(Kind.OPENS_SESSION, exchange.client, text, is_step=exchange.client != "checker")


def expired(name: str, session_id: int, locks: Sequence[Lock]) -> Event:
    removed = "its ephemeral znodes"
    if locks:
        listed = ", ".join(f"{lock.name} in partition {lock.partition}" for lock in locks)
        removed = f"the lock {listed}" if len(locks) == 1 else f"the locks {listed}"
        removed += ", like every ephemeral znode of that session"
    text = f"Session s{session_id} of {name} has expired, so the coordinator removes {removed}."
    return Event(Kind.LOSES_SESSION, name, text)


def _refused(request: TracedRequest, before: Mapping[str, str]) -> Event | None:
    failed = next(filter(has_failed, request.operations), None)
    if failed is None or not request.is_multi:
        return None
    kind, is_step = Kind.IS_REFUSED, True
    if failed.error == "ZNODEEXISTS" and BLOCK_ID.fullmatch(failed.path):
        kind, block_id = Kind.FINDS_DUPLICATE, short_ids(znode_name(failed.path))
        reason = f"{before[failed.path]} has the block id {block_id}, so this is a duplicate"
    elif failed.error == "ZNODEEXISTS" and PARTITION.fullmatch(failed.path):
        reason = f"the counter of partition {znode_name(failed.path)} exists already"
    elif failed.error == "ZNODEEXISTS" and PART.fullmatch(failed.path):
        replica, _, part = failed.path.split("/")[-3:]
        reason = f"{replica} has registered {part} meanwhile. This race is normal"
    elif failed.error == "ZBADVERSION" and znode_name(failed.path) == "log":
        reason = f"the log has changed since {request.server} read it. This race is normal"
    elif failed.error == "ZBADVERSION" and znode_name(failed.path) == "replicas":
        reason = "another replica has joined the table meanwhile. This race is normal"
    elif table := TABLE_PATH.match(f"{failed.path}/-"):
        reason = f"{failed.error} at {failed.path.removeprefix(f'{table[1]}/')}"
    elif table_path_of(request):
        reason, is_step = f"{failed.error} at {failed.path}", False
    else:
        return None
    return Event(kind, request.server, f"The coordinator refuses the multi of {request.server}: {reason}.", is_step)


def _accepted(request: TracedRequest, before: Mapping[str, str]) -> Iterator[Event]:
    name = request.server
    if numbers := matching(request, BLOCK_NUMBER, "Create"):
        start = f"The block id is new, so {name}" if matching(request, BLOCK_ID) else name
        text = f"{start} gets {_numbers(numbers)}, locked by its session s{request.session_id}."
        yield Event(Kind.GETS_NUMBER, name, text, parts=tuple(map(_inserted_part, numbers)))
    elif entries := matching(request, LOG_ENTRY, "Create"):
        yield _logged(request, entries)
    else:
        yield from _queue_work(request, before)
        yield from _other_work(request, before)


def _logged(request: TracedRequest, entries: list[TracedOperation]) -> Event:
    name, parts = request.server, registered_parts(request)
    rows = [log_row("", entry.data) for entry in entries]
    sources = tuple(source for entry in entries for source in source_parts(entry.data))
    event = partial(Event, parts=tuple(row.part for row in rows if row.part), sources=sources)
    if not parts:
        return event(Kind.APPENDS, name, f"{name} appends {_names(entries)} to the log: {_entries(entries)}.")
    effects = [f"appends {_names(entries)}"]
    if matching(request, LOCK, "Remove"):
        effects.append("removes the lock")
    if matching(request, BLOCK_ID, "Create"):
        effects.append("stores the block id")
    text = f"{name} commits {_names(parts)}: one multi {', '.join(effects)} and registers the part."
    return event(Kind.COMMITS, name, text)


def _queue_work(request: TracedRequest, before: Mapping[str, str]) -> Iterator[Event]:
    name = request.server
    if copied := matching(request, QUEUE_ENTRY, "Create"):
        entries = {entry.path_created: entry.data for entry in copied}
        if pointers := matching(request, LOG_POINTER, "Set"):
            moved = f"and moves its log pointer to {pointers[0].data}"
            text = f"{name} copies {_entries(copied)} from the log into its queue, {moved}."
            yield _of_entries(Kind.COPIES, name, text, entries)
        else:
            yield _of_entries(Kind.QUEUES, name, f"{name} adds {_entries(copied)} to its queue.", entries)
    if parts := registered_parts(request):
        text = f"{name} now has {_names(parts)}, and registers it in the coordinator."
        if matching(request, _LOST_PART_COUNT, "Set"):
            ending = ", and removes its block id" if matching(request, BLOCK_ID) else ""
            text = f"No replica has {_names(parts)}, so {name} replaces it with an empty part{ending}."
        yield Event(Kind.REGISTERS, name, text, parts=_znode_names(parts))
    if done := matching(request, QUEUE_ENTRY, "Remove"):
        text = f"{name} is done with {_names(done)}, and removes it from its queue."
        yield _of_entries(Kind.FINISHES, name, text, {entry.path: before[entry.path] for entry in done})


def _of_entries(kind: Kind, name: str, text: str, data_by_path: Mapping[str, str]) -> Event:
    rows = {path: log_row("", data) for path, data in data_by_path.items()}
    entries = tuple(QueueEntry(path, row.type, row.part) for path, row in rows.items())
    return Event(kind, name, text, parts=tuple(entry.part for entry in entries if entry.part), entries=entries)


def _other_work(request: TracedRequest, before: Mapping[str, str]) -> Iterator[Event]:
    name = request.server
    if mutations := matching(request, MUTATION, "Create"):
        yield Event(Kind.OTHER, name, f"{name} adds mutation {_names(mutations)}.")
    if ids := matching(request, BLOCK_ID, "Remove"):
        what = f"the block id of {before[ids[0].path]}" if len(ids) == 1 else f"{len(ids)} block ids"
        yield Event(Kind.EVICTS, name, f"{name} removes {what} from the window, so a retry would not be recognized.")
    if locks := matching(request, LOCK, "Remove"):
        yield Event(Kind.RELEASES_NUMBER, name, f"{name} removes its lock on {_numbers(locks)}.")
    if partitions := matching(request, PARTITION, "Create"):
        yield Event(Kind.OTHER, name, f"{name} creates the block number counter of partition {_names(partitions)}.")
    if trimmed := matching(request, _WRITTEN_LOG_ENTRY, "Remove"):
        yield Event(Kind.OTHER, name, f"{name} trims {_names(trimmed)} from the log.")
    # A registration creates and removes the part's znode of other replicas, only to check that they have none.
    if (parts := matching(request, PART, "Remove")) and not registered_parts(request):
        yield Event(Kind.UNREGISTERS, name, f"{name} unregisters {_names(parts)}.", sources=_znode_names(parts))


def _znode_names(operations: list[TracedOperation]) -> tuple[str, ...]:
    return tuple(znode_name(operation.path_created or operation.path) for operation in operations)


def _names(operations: list[TracedOperation]) -> str:
    return _listed(_znode_names(operations))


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


def _inserted_part(lock: TracedOperation) -> str:
    number = sequence_number(lock.path_created)
    return f"{_partition(lock)}_{number}_{number}_0"


def _partition(lock: TracedOperation) -> str:
    return lock.path.split("/")[-2]


def _listed(items: Sequence[str]) -> str:
    if len(items) > 2:
        return f"{items[0]} and {counted(len(items) - 1, 'other')}"
    return " and ".join(items)
