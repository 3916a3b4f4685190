"""Detect a run that passed only because the model writes its system logs at once."""

from __future__ import annotations

import math

from clickhouse_sim.faults.catalog import Kind
from clickhouse_sim.verify.history.statements import History, Statement
from clickhouse_sim.verify.report import Cause


def reliance_on_logs(history: History, run: str) -> Cause | None:
    """ClickHouse buffers each system log for `flush_interval_milliseconds`, by default 7.5 s (SystemLog.cpp)."""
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
    """A flush covers the writes on its servers, but running or queued ones only until another statement follows."""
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
    names = statement.facts.table_names
    return "FLUSH_LOGS" in statement.facts.actions and (not names or log in names)
