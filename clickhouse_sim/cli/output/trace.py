"""Format a trace for people: one line for each operation of the statement, and two for each other replica.

The titles and remarks are derived from the operations, so a step that was not sent cannot appear.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import NamedTuple

from clickhouse_sim.cli.output.lines import WIDTH, shortened, wrapped
from clickhouse_sim.client.trace import Trace, new_log_entries
from replica.api.commands.traces import EntryProgress, EntryState, TracedOperation, TracedRequest
from replica.protocol.log_entry import EntryType, LogEntry
from replica.protocol.plurals import counted
from replica.protocol.znodes import sequence_number

SHOWN_ENTRIES = 3
_SHOWN_REQUESTS = 3 * SHOWN_ENTRIES  # the first part of a partition takes three
_SHOWN_OPERATIONS = 12
_OPERATION_WIDTH = 62

_READS = ("Get", "Exists", "List", "Sync")
_VERBS = {"CheckNotExists": "check"}
_TABLE_PATH = re.compile(r"(.+)/(?:block_numbers|deduplication_hashes|log|mutations|replicas)/.+")
_BLOCK_ID = re.compile(r".*/(?:deduplication_hashes|blocks|async_blocks)/[^/]+_\d+_\d+")
_BLOCK_NUMBER = re.compile(r".*/block_numbers/[^/]+/block-")
_LOCK = re.compile(r".*/block_numbers/[^/]+/block-\d+")
_MUTATION = re.compile(r".*/mutations/")
_SESSION = re.compile(r"/clickhouse/sessions/.+")
_PARTITION = re.compile(r".*/block_numbers/[^/]+")
_LOG_ENTRY = re.compile(r".*/log/log-")
_PART = re.compile(r".*/replicas/[^/]+/parts/[^/]+")
_HOST = re.compile(r".*/replicas/[^/]+/host")
_LOG_POINTER = re.compile(r".*/log_pointer")
_QUORUM = re.compile(r".*/quorum/.+")
_LONG_ID = re.compile(r"(?<=_\d{4})\d{8,}_\d{8,}(?=\d{4}$)|(?<=/[0-9a-f]{4})[0-9a-f-]{28}(?=[0-9a-f]{4}$)")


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
        requests = [request for request in trace.requests if _is_write(request) or _matching(request, _BLOCK_ID)]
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
        tables = [found[1] for operation in request.operations if (found := _TABLE_PATH.fullmatch(operation.path))]
        if tables and tables[0] != self._table_path:
            self._table_path = tables[0]
            title += f", in {self._table_path}"
        yield from wrapped(title, WIDTH)
        shown = [
            operation
            for index, operation in enumerate(request.operations)
            if index < _SHOWN_OPERATIONS or (request.is_multi and _has_failed(operation))
        ]
        for operation in shown:
            yield shortened(
                f"      {self._action(operation):<{_OPERATION_WIDTH}}  {_result(operation, request)}", WIDTH
            )
        if omitted := len(request.operations) - len(shown):
            yield f"      … and {counted(omitted, 'more operation')}"

    def _action(self, operation: TracedOperation) -> str:
        path = _LONG_ID.sub("…", operation.path)
        if self._table_path:
            path = path.removeprefix(f"{self._table_path}/")
        text = f"{_VERBS.get(operation.op_num, operation.op_num.lower()):<6} {path}"
        flags = {
            "must not exist": operation.op_num == "CheckNotExists",
            "ephemeral": operation.is_ephemeral,
            "sequential": operation.is_sequential,
        }
        if any(flags.values()):
            text += f" ({', '.join(flag for flag, is_set in flags.items() if is_set)})"
        if value := _written_value(operation):
            text += f" = {value}"
        return text


# --- the statement's own requests ----------------------------------------------------------------------------


def request_title(request: TracedRequest) -> str:
    """Return the kind of the request and, if its operations show it, its step of the protocol."""
    kind = "multi" if request.is_multi else "write" if _is_write(request) else "read"
    if request.is_multi and any(map(_has_failed, request.operations)):
        kind = "failed multi"
    purpose = _purpose(request)
    return f"{kind}: {purpose}" if purpose else kind


def _purpose(request: TracedRequest) -> str:
    has_id = _matching(request, _BLOCK_ID)
    if _matching(request, _BLOCK_NUMBER, "Create"):
        return "check the block id and take a block number" if has_id else "take a block number"
    if _matching(request, _LOG_ENTRY, "Create"):
        return "commit" if _matching(request, _PART, "Create") else "append to the log"
    if _matching(request, _PARTITION, "Create"):
        return "create the partition's counter"
    if _matching(request, _LOG_POINTER, "Set"):
        return "copy the log into the queue"
    if _matching(request, _MUTATION, "Create"):
        return "add the mutation"
    if _matching(request, _BLOCK_ID, "Remove"):
        return "remove block ids"
    if _matching(request, _LOCK, "Remove"):
        return "release a block number"
    if has_id and not _is_write(request):
        return "look up the block id"
    return ""


def _written_value(operation: TracedOperation) -> str:
    """Return the data if it is short and explains something. Other data may be binary, or have credentials."""
    if operation.op_num == "Create" and _LOG_ENTRY.fullmatch(operation.path):
        entry = LogEntry.parse(operation.data)
        return f"{entry.type} {entry.new_part or ''}".rstrip()
    if operation.op_num == "Create" and _BLOCK_ID.fullmatch(operation.path):
        return operation.data
    return ""


def _result(operation: TracedOperation, request: TracedRequest) -> str:
    is_id = _BLOCK_ID.fullmatch(operation.path)
    match operation.error:
        case "":
            return "no response yet"
        case "ZRUNTIMEINCONSISTENCY":
            return "not executed"
        case "ZNODEEXISTS" if is_id:
            return "ZNODEEXISTS: a duplicate"
        case error if error != "ZOK":
            return error
    if request.is_multi and not request.is_ok:
        return "rolled back"
    if _BLOCK_NUMBER.fullmatch(operation.path):
        return f"{_name(operation.path_created)}: number {sequence_number(operation.path_created)}"
    if operation.is_sequential:
        return _name(operation.path_created)
    if is_id and operation.op_num == "Get":
        return f"stored as {operation.data}"
    if is_id and operation.op_num != "Remove" and _matching(request, _BLOCK_NUMBER):
        return "ok: the id is new"
    if _SESSION.fullmatch(operation.path):
        return "ok: the session is current"
    return "ok"


# --- what the replicas did with a log entry ------------------------------------------------------------------


def _replication_steps(created: TracedOperation, entries: list[EntryProgress]) -> Iterator[_Step]:
    entry, name = LogEntry.parse(created.data), _name(created.path_created)
    for progress in entries:
        if progress.log_entry != created.path_created:
            continue
        if entry.type is EntryType.GET_PART and entry.source_replica == progress.replica:
            continue  # it has the part
        if not progress.requests:
            verb = "has not copied" if progress.state is EntryState.NOT_COPIED else "may not have copied"
            yield _Step(progress.replica, f"{verb} {name}. {progress.reason}")
            continue
        copied = f"copied {name} to {_name(progress.queue_entry)}"
        if pointers := _matching(progress.requests[0], _LOG_POINTER):  # not if it is cloning another replica
            copied += f", and set its log_pointer to {pointers[0].data}"
        yield _Step(progress.replica, copied)
        yield _Step(progress.replica, _execution(progress))


def _execution(progress: EntryProgress) -> str:
    queue_entry = _name(progress.queue_entry)
    if progress.state is EntryState.RUNNING:
        return f"is still executing {queue_entry}: see `chsim queue`"
    if progress.state is not EntryState.DONE:
        return f"waits: {progress.reason or 'see `chsim queue`'}"
    succeeded = [request for request in progress.requests if request.is_ok]
    # A replica reads the `host` of another only to download from it.
    sources = [found.path.split("/")[-2] for request in succeeded for found in _matching(request, _HOST, "Get")]
    parts = [
        _name(found.path) for request in succeeded for found in _matching(request, _PART, "Create") if found.data
    ]
    actions = []
    if parts and sources:
        actions += [f"fetched {', '.join(parts)} from {sources[-1]}", "registered it"]
    elif parts:
        actions += [f"made {', '.join(parts)} locally", "registered it"]
    if any(_matching(request, _QUORUM, "Set", "Remove") for request in succeeded):
        actions.append("updated the quorum")
    if not actions:
        actions.append("executed it")
    return f"{', '.join(actions)}, and removed {queue_entry}"


def _matching(request: TracedRequest, path: re.Pattern[str], *op_nums: str) -> list[TracedOperation]:
    """Return the operations on such a path, of any type unless `op_nums` are given."""
    found = [operation for operation in request.operations if path.fullmatch(operation.path)]
    return [operation for operation in found if not op_nums or operation.op_num in op_nums]


def _is_write(request: TracedRequest) -> bool:
    return any(operation.op_num not in _READS for operation in request.operations)


def _has_failed(operation: TracedOperation) -> bool:
    """Whether the coordinator refused this operation itself. After a lost connection, the outcome is unknown."""
    return operation.error not in ("", "ZOK", "ZRUNTIMEINCONSISTENCY", "ZCONNECTIONLOSS")


def _name(path: str) -> str:
    return path.rpartition("/")[2]
