"""Detect a run that passed only where this model is safer than ClickHouse (docs/reference/differences.md)."""

from __future__ import annotations

import math

from clickhouse_sim.faults.catalog import Kind
from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.history.statements import History, Statement
from clickhouse_sim.verify.report import Cause
from replica.api.commands import ReplacePartition, SyncReplica

SEQUENTIAL_QUORUM = "Set insert_quorum_parallel = 0 and async_insert = 0, and retry the insert until it succeeds."


def reliance_on_unmerged_part(seen: Observation) -> Cause | None:
    """Return a gap if rows were stored again after their parallel quorum had failed.

    ClickHouse can merge such a part while its quorum is pending, and its rows then return with its replica.
    """
    for hit in seen.hits:
        first = hit.attempt
        if not (first and hit.injection.fault.stays_down and first.options.insert_quorum_parallel):
            continue
        contents = seen.tables.contents.get(seen.tables.shown(hit.table))
        if contents and contents.unmerged and not contents.roles.totals and not contents.roles.sign:
            continue  # its engine replaces copies
        for later in seen.history.statements[hit.statement.number :]:
            if later.empties(hit.table):
                break
            if later.repeats(hit.statement) and any(hit.table in dict(each.stored()) for each in later.attempts):
                why = (
                    f"The rows are right, but a defect of ClickHouse can duplicate them: if the killed replica has "
                    f"merged the part of {hit.place} before its quorum failed, it brings those rows back."
                )
                return Cause("merged-quorum-part", why, SEQUENTIAL_QUORUM)
    return None


def reliance_on_kept_copies(seen: Observation) -> Cause | None:
    """Return a gap if the source of a failed ATTACH PARTITION FROM was emptied before any statement waited for it.

    After a lost reply to its commit, ClickHouse removes its copies, and each replica must copy the source again.
    """
    for hit in seen.hits:
        attach = hit.statement.last_command
        if hit.injection.fault.name != "keeper-error-after" or not isinstance(attach, ReplacePartition):
            continue
        if attach.replace or attach.alter_sync or hit.statement.is_interrupted:  # the fault removed its wait
            continue
        source = f"{attach.from_database}.{attach.from_table}"
        for later in seen.history.statements[hit.statement.number :]:
            if isinstance(later.last_command, SyncReplica) and later.last_command.table == attach.table:
                break
            if later.empties(source):
                return Cause(
                    "safer-model",
                    f"The rows are right, but on ClickHouse {later.label} can remove the only copy of those of "
                    f"{hit.place}, because with alter_sync = 0 its retry does not wait for them.",
                    f"Run SYSTEM SYNC REPLICA {attach.database}.{attach.table} before emptying {source}.",
                )
    return None


def reliance_on_logs(history: History, run: str) -> Cause | None:
    """Return a gap if the program read a system log that ClickHouse may not have written yet.

    The model writes a log at once. ClickHouse buffers it for `flush_interval_milliseconds`, by default 7.5 s
    (SystemLog.cpp).
    """
    for log in sorted({log for statement in history.statements for log in statement.read_logs}):
        if read := _unflushed_read(history, log):
            return Cause(
                "safer-model",
                f"The rows are right, but only this model writes system.{log} at once. On ClickHouse, {read.label} "
                f"of {run} could miss the latest writes.",
                "Run SYSTEM FLUSH LOGS right before that read, with ON CLUSTER if there are several servers. If the "
                "read decides nothing, accept this gap.",
            )
    return None


def _unflushed_read(history: History, log: str) -> Statement | None:
    """Return the first read of this log that may miss an earlier write.

    SYSTEM FLUSH LOGS covers only the writes that had finished on the flushed servers. One that was still running or
    queued counts as unflushed from the next other statement on, which may have waited for it to finish.
    """
    unflushed: set[Statement] = set()
    running: set[Statement] = set()
    for statement in history.statements:
        if statement.read_logs:
            if log in statement.read_logs and unflushed:
                return statement
        elif statement.kind & Kind.WRITE:
            unflushed.add(statement)
        elif statement.error:
            continue
        elif _flushes(statement, log):
            is_everywhere = statement.facts.is_on_cluster
            flushed = {write for write in unflushed if is_everywhere or write.replica == statement.replica}
            unflushed -= flushed
            running |= {write for write in flushed if (write.ended or math.inf) > statement.started}
            running |= {write for write in flushed if any(attempt.is_unconfirmed for attempt in write.attempts)}
        else:
            unflushed |= running
            running.clear()
    return None


def _flushes(statement: Statement, log: str) -> bool:
    """Return True for a SYSTEM FLUSH LOGS that names this log, or none."""
    names = statement.facts.table_names
    return "FLUSH_LOGS" in statement.facts.actions and (not names or log in names)
