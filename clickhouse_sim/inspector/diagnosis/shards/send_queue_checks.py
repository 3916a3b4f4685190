"""Checks of the send queues of Distributed tables."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import replace

from clickhouse_sim.inspector.diagnosis.facts.server_reasons import refusal_code
from clickhouse_sim.inspector.diagnosis.findings import Finding, Severity
from clickhouse_sim.inspector.diagnosis.shards.problems import ShardProblem
from clickhouse_sim.inspector.model.shards import SendQueue
from clickhouse_sim.inspector.sources.snapshot import Snapshot
from clickhouse_sim.inspector.sources.targets import distributed_target
from replica.protocol.plurals import counted
from replica.protocol.quoting import abbreviated

_MANY_ERRORS = 10  # about a minute of backoff
_MANY_FILES = 1000  # a queue that keeps up has a few
_READ_ONLY = 242
_NO_TABLE = (60, 81)
_OTHER_COLUMNS = (6, 8, 10, 16, 20, 47, 53, 70)  # a column is absent, or has another type
_WITHOUT_ADVICE = re.compile(r" Large number of partitions|,?\s+Stack trace")
_PARTITION_LIMIT = "Too many partitions for single INSERT block"
# The errors with which a shard refuses a send, and the findings that explain each.
_REFUSALS = {
    r"\bCode: 252\b(?!.*Too many partitions)": ("too-many-parts",),
    r"\bCode: 243\b|No space left on device": ("disk-full",),
    r"\bCode: 60\b|There is no table": ("table-definition-missing", "table-missing", "table-detached"),
    r"Cannot convert column|Cannot parse": ("mutation-failing", "mutation-killed"),  # after MODIFY COLUMN
}


def queue_problems(queue: SendQueue) -> Iterator[ShardProblem]:
    """The rows in a send queue were acknowledged, and are on no shard."""
    row, server = queue.row, queue.server

    def problem(severity: Severity | None, kind: str, evidence: str) -> ShardProblem:
        return ShardProblem(severity, kind, queue.table_name, "", server, evidence)

    if broken := row["broken_data_files"]:
        files = f"{counted(broken, 'file')} of acknowledged rows for {queue.destination}"
        yield problem(Severity.ERROR, "send-queue-broken", f"{server} has {files} in broken/, which it never sends.")
    if not row["data_files"]:
        return
    held = f"{server} holds {counted(row['data_files'], 'file')} of acknowledged rows for {queue.destination}."
    least = Severity.WARNING
    if queue.reached_limit:
        least = Severity.ERROR
        held += f" It refuses inserts, because bytes_to_throw_insert is {queue.reached_limit:,}."
    if row["is_blocked"]:
        yield problem(least, "send-queue-stopped", f"{held} Its sends are stopped.")
    if row["last_exception"]:
        severity = Severity.ERROR if row["error_count"] >= _MANY_ERRORS else least
        error = _WITHOUT_ADVICE.split(row["last_exception"])[0]
        reason = abbreviated(" ".join(error.split()), 400)
        failed = f"After {counted(row['error_count'], 'failure')}, the last error is: {reason}"
        cause = ("replica-readonly", "") if refusal_code(error) == _READ_ONLY else None
        remedy, values = _remedy(error)
        found = problem(severity, "send-queue-failing", f"{held} {failed}")
        yield replace(found, cause=cause, remedy=remedy, values=values)
    elif not row["is_blocked"] and (queue.reached_limit or row["data_files"] >= _MANY_FILES):
        yield problem(least, "send-queue-backlog", f"{held} Its last send did not fail, so sends are too slow.")
    elif not row["is_blocked"]:
        yield problem(None, "send-queue-pending", f"{held} Its last send did not fail.")


def _remedy(error: str) -> tuple[str, dict[str, object]]:
    """Return the kind whose remedy fits the error, and its values."""
    code = refusal_code(error)
    if _PARTITION_LIMIT in error:
        return "send-queue-partition-limit", {}
    if code is None:
        return "send-queue-failing", {"cure": "start a replica of that shard, or restore the connection to it."}
    if code in _NO_TABLE:
        return "send-queue-failing", {"cure": "create or attach the local table on that shard."}
    if code in _OTHER_COLUMNS:
        cure = "give that shard's local table the columns that the error names, as by adding a renamed one again."
        return "send-queue-failing", {"cure": cure, "may_not_fit": True}
    return "send-queue-refused", {}


def refused_sends(findings: Sequence[Finding], snapshot: Snapshot) -> dict[int, Finding]:
    """Map the id of each failing send queue's finding to the finding that explains its error, if there is one.

    For example, TOO_MANY_PARTS is explained by too-many-parts on the table behind the Distributed table. The queue
    then needs no remedy of its own, because it retries.
    """
    local_tables = {
        f"{row['database']}.{row['name']}": ".".join(target[1])
        for report in snapshot.servers
        for row in report.rows.get("tables", ())
        if (target := distributed_target(row))
    }
    by_kind_and_table = {(finding.kind, finding.table): finding for finding in findings}
    refusals = {}
    for send in (finding for finding in findings if finding.kind == "send-queue-failing"):
        kinds = (kind for error, kinds in _REFUSALS.items() if re.search(error, send.evidence) for kind in kinds)
        for kind in kinds:
            of_server = by_kind_and_table.get((kind, ""))
            if refusal := by_kind_and_table.get((kind, local_tables.get(send.table, "")), of_server):
                refusals[id(send)] = refusal
    return refusals
