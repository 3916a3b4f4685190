"""Checks of send queues and part moves. `check` reports a problem as a finding, and `why` as an explanation."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

from clickhouse_sim.inspector.diagnosis.causes import MERGE_PATIENCE, Verdict
from clickhouse_sim.inspector.diagnosis.findings import Finding, Severity
from clickhouse_sim.inspector.diagnosis.remedies.advice import Advice
from clickhouse_sim.inspector.diagnosis.remedies.templates import advice
from clickhouse_sim.inspector.diagnosis.waits.explanations import Explanation, Question
from clickhouse_sim.inspector.diagnosis.wording import duration
from clickhouse_sim.inspector.model.shards import Move, SendQueue
from clickhouse_sim.inspector.model.table import Table
from clickhouse_sim.inspector.sources.discovery import TableName
from clickhouse_sim.inspector.sources.snapshot import Snapshot
from clickhouse_sim.inspector.sources.targets import distributed_target
from replica.protocol.part_move import MoveState, PartMove
from replica.protocol.part_name import PartName
from replica.protocol.plurals import counted, listed
from replica.protocol.quoting import abbreviated

_VERDICTS = {Severity.UNKNOWN: Verdict.UNKNOWN, None: Verdict.WAITING}
_MANY_ERRORS = 10  # about a minute of backoff
_MANY_FILES = 1000  # a queue that keeps up has a few
_READ_ONLY = re.compile(r"\bCode: 242\b")
_PARTITION_LIMIT = "Too many partitions for single INSERT block"
# The errors with which a shard refuses a send, and the findings that explain each.
_REFUSALS = {
    r"\bCode: 252\b(?!.*Too many partitions)": ("too-many-parts",),
    r"\bCode: 243\b|No space left on device": ("disk-full",),
    r"\bCode: 60\b|There is no table": ("table-definition-missing", "table-missing", "table-detached"),
    r"Cannot convert column|Cannot parse": ("mutation-failing", "mutation-killed"),  # after MODIFY COLUMN
}
_AT_SOURCE = (MoveState.SYNC_SOURCE, MoveState.SOURCE_DROP)
_AT_DESTINATION = (MoveState.SYNC_DESTINATION, MoveState.DESTINATION_FETCH, MoveState.DESTINATION_ATTACH)
_ON_BOTH = (MoveState.DESTINATION_ATTACH, MoveState.SOURCE_DROP_PRE_DELAY, MoveState.SOURCE_DROP)


@dataclass(frozen=True, slots=True)
class ShardProblem:
    """`severity` is None for a normal wait. `replica` is the server to act on."""

    severity: Severity | None
    kind: str
    table: TableName | None
    path: str
    replica: str
    evidence: str
    age: float = 0
    part: PartName | None = None
    is_running: bool = False
    cause: tuple[str, str] | None = None

    def finding(self) -> Finding | None:
        if self.severity is None:
            return None
        return Finding(
            self.severity,
            self.kind,
            self._name,
            self.path,
            self.replica,
            self.evidence,
            self._advice(),
            cause=self.cause,
        )

    def explanation(self, question: Question) -> Explanation | None:
        is_asked = question.is_general or (self.part is not None and question.part == self.part)
        if not is_asked or question.replica not in (None, self.replica):
            return None
        help_ = self._advice() if self.severity else Advice()
        verdict = _VERDICTS.get(self.severity, Verdict.STUCK)
        return Explanation(
            verdict, self.kind, self._name, self.path, self.replica, [], [], int(self.age), self.evidence, help_
        )

    @property
    def _name(self) -> str:
        return ".".join(self.table or [self.path])

    def _advice(self) -> Advice:
        kind = self.kind
        if kind == "send-queue-failing" and _PARTITION_LIMIT in self.evidence:
            kind = "send-queue-partition-limit"
        return advice(kind, self.table, self.path, self.replica, is_stopped=not self.is_running or None)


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
        error = row["last_exception"].partition(" Large number of partitions")[0]  # general advice follows
        reason = abbreviated(" ".join(error.split()), 400)
        failed = f"After {counted(row['error_count'], 'failure')}, the last error is: {reason}"
        cause = ("replica-readonly", "") if _READ_ONLY.search(row["last_exception"]) else None
        yield replace(problem(severity, "send-queue-failing", f"{held} {failed}"), cause=cause)
    elif not row["is_blocked"] and (queue.reached_limit or row["data_files"] >= _MANY_FILES):
        yield problem(least, "send-queue-backlog", f"{held} Its last send did not fail, so sends are too slow.")
    elif not row["is_blocked"]:
        yield problem(None, "send-queue-pending", f"{held} Its last send did not fail.")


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


def move_problems(moves: Sequence[Move], tables: Sequence[Table], stuck_after: float) -> Iterator[ShardProblem]:
    """Report the first of a table's unfinished moves. The others wait behind it."""
    for each in moves[:1]:
        table, move, age = each.table, each.move, each.table.age(each.since)
        if move is None:
            unreadable = f"Cannot read the part move {table.path}/part_moves_shard/{each.task}."
            yield ShardProblem(Severity.UNKNOWN, "unreadable", table.table_name, table.path, "", unreadable)
            return
        action = "rollback of the move" if move.rollback else "move"
        evidence = f"The {action} of {move.part_name} to {move.to_shard} is in {move.state}."
        evidence += f" It last progressed {duration(age)} ago."
        if move.state in _ON_BOTH:
            evidence += " A query of both shards may see its rows twice."
        if len(moves) > 1:
            evidence += f" It holds up {counted(len(moves) - 1, 'later move')}."
        severity, kind, replica = None, "part-move-running", ""
        if age >= stuck_after and (absent := _absent_replicas(table, move, tables)):
            severity, kind, replica = Severity.ERROR, "part-move-replica-inactive", absent[0]
            evidence += f" It needs {listed(absent)}, which must be active."
        elif age >= stuck_after * MERGE_PATIENCE:
            severity, kind = Severity.WARNING, "part-move-stuck"
        if move.last_exception and not replica:
            evidence += f" The last error is: {abbreviated(' '.join(move.last_exception.split()), 400)}"
        is_running = any(other.name == replica and other.is_running for each in tables for other in each.replicas)
        yield ShardProblem(
            severity, kind, table.table_name, table.path, replica, evidence, age, move.part_name, is_running
        )


def _absent_replicas(source: Table, move: PartMove, tables: Sequence[Table]) -> list[str]:
    """Return the inactive replicas that the move waits for.

    A state that writes a log entry waits for every replica of that shard, and each state needs one of the source.
    """
    if all(replica.is_active is False for replica in source.replicas):
        return [replica.name for replica in source.replicas]
    at_destination = _AT_DESTINATION[-1:] if move.rollback else _AT_DESTINATION
    if move.state in at_destination:
        awaited = [table for table in tables if table.path == move.destination.root]
    elif move.state in _AT_SOURCE and not move.rollback:
        awaited = [source]
    else:
        return []
    return [replica.name for table in awaited for replica in table.replicas if replica.is_active is False]
