"""Classify the postpone reasons and exceptions of system.replication_queue.

ClickHouse: ReplicatedMergeTreeQueue.cpp (`shouldExecuteLogEntry`) and `canExecuteFetch`.
"""

from __future__ import annotations

import re
from dataclasses import replace

from clickhouse_sim.inspector.diagnosis.causes import MERGE_PATIENCE, Cause, Verdict, stuck_if
from clickhouse_sim.inspector.diagnosis.wording import duration
from clickhouse_sim.inspector.model.entries import DecodedEntry
from clickhouse_sim.inspector.model.table import Replica, Table
from clickhouse_sim.inspector.sources.snapshot import Row
from clickhouse_sim.inspector.sources.system_tables import unix_time
from replica.protocol.log_entry import MERGE_TYPES
from replica.protocol.plurals import counted
from replica.protocol.quoting import abbreviated

NO_SOURCE = "No active replica has"
HEALING = "part-healing"
STUCK_TRIES = 10
_CLEANUP_SECONDS = 900  # three times the default of max_cleanup_delay_period
_PROGRESS_PATIENCE = 6
INTERSECTS = r"Part \S+( \(state \w+\))? intersects "

# ATTEMPT_TO_READ_AFTER_EOF, DNS_ERROR, SOCKET_TIMEOUT, NETWORK_ERROR, ALL_CONNECTION_TRIES_FAILED and POCO_EXCEPTION.
_NO_CONNECTION = (32, 198, 209, 210, 279, 1000)
_FROM_SENDER = "Received error from remote server"
_TTL_SLOTS = re.compile(r"already executing, maximum ([0-9]+)")

_STOPPED = {
    "fetches-stopped": "fetches are cancelled|Fetching of part was cancelled",
    "merges-stopped": "merges and mutations are cancelled",
    "ttl-merges-stopped": "merges with TTL are cancelled",
}
_THROTTLED = {
    "fetch-pool-full": "fetches already executing",
    "fetch-limit": "Too many (total )?fetches",
    "fetch-bandwidth": "throttled by network settings",
    "ttl-pool-full": "merges with TTL already executing",
    "other-replica-merges": "waiting for .+ to execute",
    HEALING: "Waiting for the broken part to be removed",
}
_FAILING = {
    "part-already-on-disk": r"\(state (Active|Committed)\) already exists|DIRECTORY_ALREADY_EXISTS|Code: 84\b",
    "parts-intersect": INTERSECTS,
    "disk-full": "NOT_ENOUGH_SPACE|Cannot reserve|No space left|Not enough space",
    "permission-denied": r"[Pp]ermission denied|Access to file denied|errno: 13\b|Read-only file system",
    "sends-stopped": "Transferring part to replica was cancelled",
    "source-unreachable": (
        "[Cc]onnection refused|Connection reset|Host not found|DNS_ERROR|NETWORK_ERROR|No route to host"
        "|connect timed out|No interserver IO endpoint|Interserver schemes are different"
        "|Bytes read: 0. Bytes expected: 8|HTTP Basic authenti"
    ),
}
# The same input gives the same error. Old ClickHouse releases print only the number of LOGICAL_ERROR.
_PERMANENT = re.compile(
    r"Code: 49\b|LOGICAL_ERROR|NOT_IMPLEMENTED|SUPPORT_IS_DISABLED|UNKNOWN_FORMAT_VERSION|FORMAT_VERSION_TOO_OLD"
    "|UNKNOWN_PART_TYPE|UNKNOWN_CODEC|BAD_DATA_PART_NAME|METADATA_MISMATCH|INCOMPATIBLE_COLUMNS"
)


def refusal_code(error: str) -> int | None:
    """Return the code with which a server has refused a request, or None if the error shows no response."""
    codes = map(int, re.findall(r"\bCode: ([0-9]{1,9})\b", error))
    return next((code for code in codes if code not in _NO_CONNECTION), None)


def latest_reason(row: Row) -> tuple[str, bool]:
    """Return the newer of the postpone reason and the exception, and whether it is the exception.

    A server clears neither of them. A backoff is only the consequence of the exception.
    """
    reason, exception = row["postpone_reason"], row["last_exception"]
    is_outdated = row["is_currently_executing"] or row["last_postpone_time"] < row["last_attempt_time"]
    if reason and not is_outdated and not (exception and "recently it has failed" in reason):
        return reason, False
    return exception, bool(exception)


def is_postponed_silently(row: Row) -> bool:
    """ClickHouse 26.11 counts these postponements of a merge, but omits the reason: a stop, its size, a TTL slot."""
    is_latest = not row["is_currently_executing"] and row["last_postpone_time"] >= row["last_attempt_time"]
    return is_latest and row["num_postponed"] > 0 and not row["postpone_reason"]


def lacks_source(cause: Cause) -> bool:
    """Return whether the server reports that it found no replica to fetch from."""
    return NO_SOURCE in cause.server_text


def own_failure(row: Row) -> str:
    """Return the entry's exception, unless it only reflects SYSTEM STOP, a limit or a missing source."""
    text, is_exception = latest_reason(row)
    is_wait = _kind(_STOPPED | _THROTTLED, text) or _kind(_FAILING, text) == "sends-stopped" or NO_SOURCE in text
    return text if is_exception and not is_wait else ""


def reported_cause(replica: str, entry_type: str, row: Row, is_overdue: bool) -> Cause | None:
    """Return the cause according to the server, or None if it gives none.

    An entry that keeps failing is often caught during an attempt. So with `STUCK_TRIES` attempts and an exception,
    it counts as failing even while `is_currently_executing` is set.
    """
    text, is_exception = latest_reason(row)
    # A healthy replica gets this exception many times while another one is still merging the part.
    keeps_failing = is_exception and row["num_tries"] >= STUCK_TRIES and NO_SOURCE not in text
    stopped, throttled = _kind(_STOPPED, text), _kind(_THROTTLED, text)
    if row["is_currently_executing"] and (stopped or throttled or not keeps_failing):
        return Cause("executing", Verdict.WAITING, replica, f"{replica} is executing it.")
    if not text:
        return None

    shown = abbreviated(text.strip().partition("\n")[0].partition(", Stack trace")[0], 400).rstrip(".")
    root = f"{replica} reports: {shown}."
    if stopped:
        return Cause(stopped, Verdict.STUCK, replica, root, server_text=text)
    if throttled:
        return Cause(throttled, Verdict.WAITING, replica, root, server_text=text)
    if not is_exception:
        return Cause(_postponement_kind(entry_type, text), stuck_if(is_overdue), replica, root, server_text=text)

    kind = _exception_kind(entry_type, text)
    root = f"{replica} made {counted(row['num_tries'], 'attempt')} and got: {shown}."
    values = {}
    if kind == "permission-denied":
        values["owner"] = f"the replica that {replica} fetches from" if _FROM_SENDER in text else replica
    return Cause(kind, stuck_if(keeps_failing or is_overdue), replica, root, values=values, server_text=text)


def _postponement_kind(entry_type: str, reason: str) -> str:
    if "greater than the current maximum" not in reason:
        return "postponed"
    return "mutation-too-large" if entry_type == "MUTATE_PART" else "merge-too-large"


def _exception_kind(entry_type: str, exception: str) -> str:
    if kind := _kind(_FAILING, exception):
        return kind
    if entry_type == "MUTATE_PART" and NO_SOURCE not in exception:
        return "mutation-failing"
    return "entry-cannot-succeed" if _PERMANENT.search(exception) else "entry-failing"


def with_age(table: Table, entry: DecodedEntry, row: Row, cause: Cause, stuck_after: float) -> Cause:
    """Add the age of a reason that the server has not renewed for long. A stopped queue keeps its last reason."""
    seconds = _seconds_since(table, entry, max(row["last_postpone_time"], row["last_attempt_time"]))
    if cause.kind == HEALING:
        is_overdue = table.age(entry.time) >= max(stuck_after, _CLEANUP_SECONDS)
        return replace(cause, kind="postponed", verdict=Verdict.STUCK) if is_overdue else cause
    if row["is_currently_executing"] or seconds < stuck_after or own_failure(row):
        return cause
    root = (
        f"{cause.root} This reason was last renewed {duration(seconds)} ago and may no longer hold: "
        f"SYSTEM STOP REPLICATION QUEUES on {cause.replica} is another possible cause."
    )
    return replace(cause, root=root)


def ttl_pool_cause(table: Table, replica: Replica, cause: Cause) -> Cause:
    """Refine an overdue wait for a slot that nothing will free. The counter is server-wide (MergeList.h)."""
    if (slots := _TTL_SLOTS.search(cause.server_text)) and int(slots[1]) == 0:
        return replace(cause, kind="ttl-merges-disabled", verdict=Verdict.STUCK)
    reports = (each for each in table.snapshot.servers if replica.server and each.name == replica.server.server)
    merges = next((each.rows.get("merges") for each in reports), None)
    # A row without a type, as in older snapshots, may be a TTL merge.
    if merges is None or any(not row["is_mutation"] and row["merge_type"].lower() != "regular" for row in merges):
        return cause
    root = f"{cause.root} Its system.merges has no TTL merge, so the server's counter of them is wrong."
    return Cause("ttl-slots-leaked", Verdict.STUCK, cause.replica, root)


def running_cause(
    table: Table, entry: DecodedEntry, row: Row, work: Row | None, cause: Cause, stuck_after: float
) -> Cause:
    """Add how long the attempt has run. `work` is its row in system.merges or system.replicated_fetches.

    An overdue attempt is tolerated while its progress predicts an end within `_PROGRESS_PATIENCE` times the limit.
    """
    seconds = work["elapsed"] if work else _seconds_since(table, entry, row["last_attempt_time"])
    progress = work["progress"] if work else 0
    if work:
        cause = replace(cause, root=f"{cause.root} It is {progress:.0%} done after {duration(seconds)}.")
        if work["is_fetch"] and not progress and seconds >= stuck_after:
            return Cause("source-unreachable", Verdict.STUCK, cause.replica, cause.root)
    limit = stuck_after * (MERGE_PATIENCE if entry.type in MERGE_TYPES else 1)
    if cause.kind != "executing" or seconds < limit * max(1, min(progress, 1) * _PROGRESS_PATIENCE):
        return cause
    root = cause.root if work else f"{cause.root} The attempt began {duration(seconds)} ago and shows no progress."
    return Cause("running-too-long", Verdict.UNKNOWN, cause.replica, root)


def _seconds_since(table: Table, entry: DecodedEntry, time: str) -> float:
    """Return -1 if unknown. Older snapshots have the server's local time, so the entry's age is the upper limit."""
    started = unix_time(time)
    return table.age(max(started, entry.time)) if started > 0 else -1


def _kind(patterns: dict[str, str], text: str) -> str:
    return next((kind for kind, pattern in patterns.items() if re.search(pattern, text)), "")
