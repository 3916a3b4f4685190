"""Words for requests to the coordinator, shared by `--trace` and `chsim play`.

They are derived from the operations, so a step of the protocol that was not sent cannot appear.
"""

from __future__ import annotations

import re

from replica.api.commands.traces import TracedOperation, TracedRequest
from replica.protocol.log_entry import LogEntry
from replica.protocol.znodes import sequence_number

_READS = ("Get", "Exists", "List", "Sync")
_VERBS = {"CheckNotExists": "check"}
TABLE_PATH = re.compile(r"(.+)/(?:block_numbers|deduplication_hashes|log|mutations|replicas)/.+")
BLOCK_ID = re.compile(r".*/(?:deduplication_hashes|blocks|async_blocks)/[^/]+_\d+_\d+")
BLOCK_NUMBER = re.compile(r".*/block_numbers/[^/]+/block-")
LOCK = re.compile(r".*/block_numbers/[^/]+/block-\d+")
MUTATION = re.compile(r".*/mutations/")
_SESSION = re.compile(r"/clickhouse/sessions/.+")
PARTITION = re.compile(r".*/block_numbers/[^/]+")
LOG_ENTRY = re.compile(r".*/log/log-")
PART = re.compile(r".*/replicas/[^/]+/parts/[^/]+")
HOST = re.compile(r".*/replicas/[^/]+/host")
LOG_POINTER = re.compile(r".*/log_pointer")
QUORUM = re.compile(r".*/quorum/.+")
_LONG_ID = re.compile(r"(?<=_\d{4})\d{8,}_\d{8,}(?=\d{4}$)|(?<=/[0-9a-f]{4})[0-9a-f-]{28}(?=[0-9a-f]{4}$)")


def request_title(request: TracedRequest) -> str:
    """Return the kind of the request and, if its operations show it, its step of the protocol."""
    kind = "multi" if request.is_multi else "write" if is_write(request) else "read"
    if request.is_multi and any(map(has_failed, request.operations)):
        kind = "failed multi"
    purpose = _purpose(request)
    return f"{kind}: {purpose}" if purpose else kind


def _purpose(request: TracedRequest) -> str:
    has_id = matching(request, BLOCK_ID)
    if matching(request, BLOCK_NUMBER, "Create"):
        return "check the block id and take a block number" if has_id else "take a block number"
    if matching(request, LOG_ENTRY, "Create"):
        return "commit" if matching(request, PART, "Create") else "append to the log"
    if matching(request, PARTITION, "Create"):
        return "create the partition's counter"
    if matching(request, LOG_POINTER, "Set"):
        return "copy the log into the queue"
    if matching(request, MUTATION, "Create"):
        return "add the mutation"
    if matching(request, BLOCK_ID, "Remove"):
        return "remove block ids"
    if matching(request, LOCK, "Remove"):
        return "release a block number"
    if has_id and not is_write(request):
        return "look up the block id"
    return ""


def _written_value(operation: TracedOperation) -> str:
    """Return the data if it is short and explains something. Other data may be binary, or have credentials."""
    if operation.op_num == "Create" and LOG_ENTRY.fullmatch(operation.path):
        entry = LogEntry.parse(operation.data)
        return f"{entry.type} {entry.new_part or ''}".rstrip()
    if operation.op_num == "Create" and BLOCK_ID.fullmatch(operation.path):
        return operation.data
    return ""


def result_text(operation: TracedOperation, request: TracedRequest) -> str:
    """Return what the coordinator responded to one operation of the request."""
    is_id = BLOCK_ID.fullmatch(operation.path)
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
    if BLOCK_NUMBER.fullmatch(operation.path):
        return f"{znode_name(operation.path_created)}: number {sequence_number(operation.path_created)}"
    if operation.is_sequential:
        return znode_name(operation.path_created)
    if is_id and operation.op_num == "Get":
        return f"stored as {operation.data}"
    if is_id and operation.op_num != "Remove" and matching(request, BLOCK_NUMBER):
        return "ok: the id is new"
    if _SESSION.fullmatch(operation.path):
        return "ok: the session is current"
    return "ok"


def action_text(operation: TracedOperation, table_path: str) -> str:
    """Return the operation's verb, flags and value, and its path relative to the table."""
    path = short_ids(operation.path)
    if table_path:
        path = path.removeprefix(f"{table_path}/")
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


def matching(request: TracedRequest, path: re.Pattern[str], *op_nums: str) -> list[TracedOperation]:
    """Return the operations on such a path, of any type unless `op_nums` are given."""
    found = [operation for operation in request.operations if path.fullmatch(operation.path)]
    return [operation for operation in found if not op_nums or operation.op_num in op_nums]


def registered_parts(request: TracedRequest) -> list[TracedOperation]:
    """Return the parts that the request registers. A znode without data only checks that there is no such part."""
    return [operation for operation in matching(request, PART, "Create") if operation.data]


def table_path_of(request: TracedRequest) -> str:
    """Return the path of the first table that the request touches, or an empty string."""
    matches = (TABLE_PATH.fullmatch(operation.path) for operation in request.operations)
    return next((found[1] for found in matches if found), "")


def is_write(request: TracedRequest) -> bool:
    return any(operation.op_num not in _READS for operation in request.operations)


def has_failed(operation: TracedOperation) -> bool:
    """Whether the coordinator refused this operation itself. After a lost connection, the outcome is unknown."""
    return operation.error not in ("", "ZOK", "ZRUNTIMEINCONSISTENCY", "ZCONNECTIONLOSS")


def znode_name(path: str) -> str:
    return path.rpartition("/")[2]


def short_ids(text: str) -> str:
    """Shorten the block id or UUID at the end of a name or path."""
    return _LONG_ID.sub("…", text)
