"""Format a trace for people: one line for each operation of the statement, and two for each other replica."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from clickhouse_sim.cli.output.lines import WIDTH, shortened, wrapped
from clickhouse_sim.client.trace import Trace, new_log_entries
from clickhouse_sim.timeline.requests import (
    BLOCK_ID,
    HOST,
    LOG_POINTER,
    QUORUM,
    action_text,
    has_failed,
    is_write,
    matching,
    registered_parts,
    request_title,
    result_text,
    table_path_of,
    znode_name,
)
from replica.api.commands.traces import EntryProgress, TracedOperation, TracedRequest
from replica.api.entry_state import EntryState
from replica.protocol.log_entry import EntryType, LogEntry
from replica.protocol.plurals import counted

SHOWN_ENTRIES = 3
_SHOWN_REQUESTS = 3 * SHOWN_ENTRIES  # the first part of a partition takes three
_SHOWN_OPERATIONS = 12
_OPERATION_WIDTH = 62


class _Step(NamedTuple):
    server: str
    text: str


class TraceText:
    """Formats the traces of one statement. Paths are relative to the table, which is named when it changes."""

    def __init__(self) -> None:
        self._table_path = ""

    def lines(self, trace: Trace) -> Iterator[str]:
        if not trace.requests and not trace.missing:
            yield "  No request was sent to the coordinator before the response."
        # Other reads only check preconditions, or wait.
        requests = [request for request in trace.requests if is_write(request) or matching(request, BLOCK_ID)]
        requests = requests or trace.requests
        for request in requests[:_SHOWN_REQUESTS]:
            yield from self._request_lines(request)
            for entry in new_log_entries(request):
                for step in _replication_steps(entry, trace.entries):
                    yield from wrapped(step.text, WIDTH, prefix=f"  {step.server}  ")
        if omitted := requests[_SHOWN_REQUESTS:]:
            yield f"  … and {counted(len(omitted), 'more request')}: see --format jsonl"

    def _request_lines(self, request: TracedRequest) -> Iterator[str]:
        title = f"  {request.server}  {request_title(request)}"
        if (path := table_path_of(request)) and path != self._table_path:
            self._table_path = path
            title += f", in {self._table_path}"
        yield from wrapped(title, WIDTH)
        shown = [
            operation
            for index, operation in enumerate(request.operations)
            if index < _SHOWN_OPERATIONS or (request.is_multi and has_failed(operation))
        ]
        for operation in shown:
            action = action_text(operation, self._table_path)
            yield shortened(f"      {action:<{_OPERATION_WIDTH}}  {result_text(operation, request)}", WIDTH)
        if omitted := len(request.operations) - len(shown):
            yield f"      … and {counted(omitted, 'more operation')}"


# --- what the replicas did with a log entry ------------------------------------------------------------------


def _replication_steps(created: TracedOperation, entries: list[EntryProgress]) -> Iterator[_Step]:
    entry, name = LogEntry.parse(created.data), znode_name(created.path_created)
    for progress in entries:
        if progress.log_entry != created.path_created:
            continue
        if entry.type is EntryType.GET_PART and entry.source_replica == progress.replica:
            continue  # it has the part
        if not progress.requests:
            verb = "has not copied" if progress.state is EntryState.NOT_COPIED else "may not have copied"
            yield _Step(progress.replica, f"{verb} {name}. {progress.reason}")
            continue
        copied = f"copied {name} to {znode_name(progress.queue_entry)}"
        if pointers := matching(progress.requests[0], LOG_POINTER):  # not if it is cloning another replica
            copied += f", and set its log_pointer to {pointers[0].data}"
        yield _Step(progress.replica, copied)
        yield _Step(progress.replica, _execution(progress))


def _execution(progress: EntryProgress) -> str:
    queue_entry = znode_name(progress.queue_entry)
    if progress.state is EntryState.RUNNING:
        return f"is still executing {queue_entry}: see `chsim queue`"
    if progress.state is not EntryState.DONE:
        return f"waits: {progress.reason or 'see `chsim queue`'}"
    succeeded = [request for request in progress.requests if request.is_ok]
    # A replica reads the `host` of another only to download from it.
    sources = [found.path.split("/")[-2] for request in succeeded for found in matching(request, HOST, "Get")]
    parts = [znode_name(found.path) for request in succeeded for found in registered_parts(request)]
    actions = []
    if parts and sources:
        actions += [f"fetched {', '.join(parts)} from {sources[-1]}", "registered it"]
    elif parts:
        actions += [f"made {', '.join(parts)} locally", "registered it"]
    if any(matching(request, QUORUM, "Set", "Remove") for request in succeeded):
        actions.append("updated the quorum")
    if not actions:
        actions.append("executed it")
    return f"{', '.join(actions)}, and removed {queue_entry}"
