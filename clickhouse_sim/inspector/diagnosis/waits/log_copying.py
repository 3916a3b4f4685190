"""Why an active replica does not copy the log into its queue (ReplicatedMergeTreeQueue.cpp, `pullLogsToQueue`)."""

from __future__ import annotations

import re

from clickhouse_sim.inspector.diagnosis.causes import Cause, Verdict, stuck_if
from clickhouse_sim.inspector.model.table import Replica, Table
from replica.protocol.log_entry import EntryType

_LOG_BATCH = 100  # `pullLogsToQueue` copies up to so many entries, or none if one fails
_OLD_FORMAT_VERSION = 4
_FORMAT_VERSION = re.compile(r"format version: ([0-9]{1,9})\n")
_REJECTED_ENTRY = re.compile("Cannot read the log entry|LogEntry format version|Cannot parse")


def uncopied_cause(table: Table, replica: Replica, stuck_after: float) -> Cause:
    """Return the cause for all entries from the replica's log_pointer on."""
    root = f"{replica.name} is active but has not copied it from the log; its log_pointer is {replica.log_pointer}."
    first = replica.uncopied[0]
    error = replica.server.status["last_queue_update_exception"] if replica.server else ""
    moved = table.node(f"replicas/{replica.name}/log_pointer").stat.mtime / 1000
    is_overdue = table.age(max(moved, first.time)) >= stuck_after
    is_damaged = first.entry is None and table.node(f"log/{first.znode}").data is not None
    if error:
        root += f" Its last error: {error.splitlines()[0].rstrip('.')}."
    elif is_damaged:
        root += f" {first.znode} cannot be decoded: {first.problem}."
    elif too_new := _too_new(table, replica):
        return Cause("log-entry-rejected", stuck_if(is_overdue), replica.name, f"{root} {too_new}")
    # The server's error may be an old one, and the server may know a format that the inspector does not.
    is_rejected = bool(_REJECTED_ENTRY.search(error)) and (is_damaged or is_overdue or first.znode in error)
    if is_rejected or is_damaged:
        verdict = Verdict.STUCK if is_rejected or is_overdue else Verdict.UNKNOWN
        return Cause("log-entry-rejected", verdict, replica.name, root)
    verdict = Verdict.UNKNOWN if table.snapshot.is_time_estimated and not is_overdue else stuck_if(is_overdue)
    return Cause("log-not-copied", verdict, replica.name, root)


def _too_new(table: Table, replica: Replica) -> str:
    """Name an entry that a release without metadata_version cannot parse. Such a server only logs the error."""
    if replica.metadata_version is not None or not replica.is_complete:
        return ""
    for entry in replica.uncopied[:_LOG_BATCH]:
        found = _FORMAT_VERSION.match(table.node(f"log/{entry.znode}").text)
        if found and int(found[1]) > _OLD_FORMAT_VERSION:
            return f"{entry.znode} has format version {found[1]}, and its release reads only {_OLD_FORMAT_VERSION}."
        if entry.type in (EntryType.ALTER_METADATA, EntryType.SYNC_PINNED_PART_UUIDS):
            return f"{entry.znode} has the type {entry.type}, which its release does not know."
    return ""
