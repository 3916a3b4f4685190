"""Select from a server's recorded coordinator requests those of one statement, or those for one log entry."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import asdict, replace
from typing import Any

from coordinator.api import Create, Delete
from replica.api.commands import Action
from replica.api.commands.traces import (
    EndTrace,
    EntryProgress,
    FollowEntry,
    ReadTrace,
    StartTrace,
    TraceCommand,
    TracedOperation,
    TracedRequest,
)
from replica.api.entry_state import EntryState
from replica.replication.scheduling.queue import QueuedEntry
from replica.replication.state.replicated import TableState
from replica.server.service.components import Components
from replica.server.system_tables.zookeeper_log import message_rows
from replica.storage.telemetry.zookeeper_log import Call, MessageType, Multi


def execute_trace_command(server: Components, command: TraceCommand) -> list[dict[str, Any]]:
    """Return the command's rows. Raises Aborted if the trace is no longer recorded."""
    assert server.share is not None
    log, name = server.share.sessions.requests, server.config.name
    match command:
        case StartTrace(trace_id):
            log.start_trace(trace_id)
        case EndTrace(trace_id):
            log.end_trace(trace_id)
        case ReadTrace(trace_id):
            return [asdict(_traced(name, call)) for call in log.trace(trace_id) if trace_id in call.causes]
        case FollowEntry(trace_id, path):
            return [
                asdict(_progress(name, table, command, log.trace(trace_id)))
                for table in server.stored_tables()
                if isinstance(table, TableState) and table.znodes.table.log == path.rpartition("/")[0]
            ]
    return []


# --- following a log entry -----------------------------------------------------------------------------------


def _progress(server: str, table: TableState, entry: FollowEntry, calls: list[Call]) -> EntryProgress:
    copied = _find_copy(table, entry.text, calls)
    if copied is None:
        reason = _why_stopped(table, Action.PULLING_REPLICATION_LOG)
        return EntryProgress(table.znodes.name, entry.path, EntryState.NOT_COPIED, reason)

    copy, queue_path = copied
    removal = Delete(queue_path)  # a DROP_RANGE may send it instead of the entry's own task
    work = [call for call in calls if queue_path in call.causes or call.request().request == removal]
    znode_name = queue_path.rpartition("/")[2]
    if znode_name in table.queue:
        state, reason = _state_in_queue(table, table.queue[znode_name])
    elif any(call.response().type is MessageType.REQUEST for call in work):
        state, reason = EntryState.RUNNING, ""  # its znode is being removed
    elif table.is_readonly:
        state, reason = EntryState.UNKNOWN, _why_stopped(table, Action.REPLICATION_QUEUES)
    else:
        state, reason = EntryState.DONE, ""
    requests = tuple(_traced(server, call) for call in (copy, *work))
    return EntryProgress(table.znodes.name, entry.path, state, reason, queue_path, requests)


def _find_copy(table: TableState, text: str, calls: list[Call]) -> tuple[Call, str] | None:
    """Return the multi that created a queue entry with this text, and the entry's path."""
    wanted = Create(f"{table.znodes.queue}/queue-", text.encode(), sequential=True)
    for call in calls:
        request = call.request().request
        if isinstance(request, Multi) and wanted in request.operations and isinstance(call.result, list):
            return call, call.result[request.operations.index(wanted)]
    return None


def _state_in_queue(table: TableState, queued: QueuedEntry) -> tuple[EntryState, str]:
    if queued.currently_executing:
        return EntryState.RUNNING, ""
    stopped = _why_stopped(table, Action.REPLICATION_QUEUES)
    return EntryState.QUEUED, stopped or queued.last_exception or queued.postpone_reason


def _why_stopped(table: TableState, action: Action) -> str:
    if table.is_readonly:
        return f"The table is read-only: {table.readonly_reason}."
    if table.blockers.is_stopped(action):
        return f"SYSTEM STOP {action.value} is in effect."
    return ""


# --- requests as they were sent ------------------------------------------------------------------------------


def _traced(server: str, call: Call) -> TracedRequest:
    sent = call.request()
    operations = tuple(_operations(call))
    return TracedRequest(server, sent.session_id, sent.time, isinstance(sent.request, Multi), operations)


def _operations(call: Call) -> Iterator[TracedOperation]:
    has_succeeded = isinstance(call.result, list)
    rows = [row for message in call.responses() for row in message_rows(message) if row["op_num"] != "Multi"]
    for index, row in enumerate(rows):
        operation = TracedOperation(
            row["op_num"],
            row["path"],
            data=call.values[index].decode("utf-8", "replace") if call.values else row.get("data", ""),
            is_ephemeral=bool(row.get("is_ephemeral")),
            is_sequential=bool(row.get("is_sequential")),
            version=row.get("version"),
            error=row.get("error", ""),
            path_created=row.get("path_created", ""),
        )
        if operation.op_num == "CheckNotExists" and not call.knows_check_not_exists:
            yield from _as_create_and_remove(operation, has_succeeded)
        else:
            yield operation


def _as_create_and_remove(check: TracedOperation, has_succeeded: bool) -> tuple[TracedOperation, TracedOperation]:
    """Return the two operations that the client sends to ZooKeeper, which has no CheckNotExists."""
    create, remove = replace(check, op_num="Create", version=None), replace(check, op_num="Remove")
    if has_succeeded:
        create = replace(create, path_created=check.path)
    elif check.error in ("ZNODEEXISTS", "ZNONODE"):
        remove = replace(remove, error="ZRUNTIMEINCONSISTENCY")  # as every operation after a failed one
    return create, remove
