"""Classify the postpone reasons and exceptions of system.replication_queue.

ClickHouse: ReplicatedMergeTreeQueue.cpp (`shouldExecuteLogEntry`) and `canExecuteFetch`.
"""

from __future__ import annotations

import re

from clickhouse_sim.inspector.diagnosis.causes import Cause, Verdict, stuck_if
from clickhouse_sim.inspector.sources.snapshot import Row
from replica.protocol.plurals import counted
from replica.protocol.quoting import abbreviated

NO_SOURCE = "No active replica has"
STUCK_TRIES = 10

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
}
_FAILING = {
    "disk-full": "NOT_ENOUGH_SPACE|Cannot reserve|No space left|Not enough space",
    "sends-stopped": "Transferring part to replica was cancelled",
    "source-unreachable": (
        "Connection refused|Connection reset|Host not found|DNS_ERROR|NETWORK_ERROR|No route to host"
        "|connect timed out"
        "|Bytes read: 0. Bytes expected: 8|HTTP Basic authenti"
    ),
}


def latest_reason(row: Row) -> tuple[str, bool]:
    """Return the newer of the postpone reason and the exception, and whether it is the exception.

    A server clears neither of them. A backoff is only the consequence of the exception.
    """
    reason, exception = row["postpone_reason"], row["last_exception"]
    is_outdated = row["is_currently_executing"] or row["last_postpone_time"] < row["last_attempt_time"]
    if reason and not is_outdated and not (exception and "recently it has failed" in reason):
        return reason, False
    return exception, bool(exception)


def reported_cause(replica: str, entry_type: str, row: Row, is_overdue: bool) -> Cause | None:
    """Return the cause according to the server, or None if it gives none."""
    text, is_exception = latest_reason(row)
    shown = abbreviated(text.strip().partition("\n")[0], 400).rstrip(".")
    # A healthy replica gets this exception many times while another one is still merging the part.
    keeps_failing = is_exception and row["num_tries"] >= STUCK_TRIES and NO_SOURCE not in text
    stopped, throttled = _kind(_STOPPED, text), _kind(_THROTTLED, text)
    if row["is_currently_executing"] and (stopped or throttled or not keeps_failing):
        return Cause("executing", Verdict.WAITING, replica, f"{replica} is executing it.")
    if not text:
        return None
    if stopped or throttled:
        return Cause(stopped or throttled, stuck_if(bool(stopped)), replica, f"{replica} reports: {shown}.")
    if is_exception:
        is_mutating = entry_type == "MUTATE_PART" and NO_SOURCE not in text
        kind = _kind(_FAILING, text) or ("mutation-failing" if is_mutating else "entry-failing")
        root = f"{replica} made {counted(row['num_tries'], 'attempt')} and got: {shown}."
        return Cause(kind, stuck_if(keeps_failing or is_overdue), replica, root)
    kind = "postponed"
    if "greater than the current maximum" in text:
        kind = "mutation-too-large" if entry_type == "MUTATE_PART" else "merge-too-large"
    return Cause(kind, stuck_if(is_overdue), replica, f"{replica} reports: {shown}.")


def _kind(patterns: dict[str, str], text: str) -> str:
    return next((kind for kind, pattern in patterns.items() if re.search(pattern, text)), "")
