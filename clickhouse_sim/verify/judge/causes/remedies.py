"""The remedies that depend on the deployment, or on the tables and settings of an insert.

A remedy is one way to a pass, with all of its steps, in about 40 words. The facts of the run choose among the ways.
"""

from __future__ import annotations

from clickhouse_sim.verify.history.attempts import Attempt
from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.history.statements import Statement
from clickhouse_sim.verify.judge.causes.sharding_keys import key_steps
from clickhouse_sim.verify.judge.deduplication import deduplication_steps, replicated_engine, token_step
from replica.api.commands import AttachPartition, OptimizeTable, RowSource

FOREGROUND = "Set distributed_foreground_insert = 1"
REPEATABLE_COPY = (
    "Copy with REPLACE PARTITION, or into a ReplacingMergeTree. No token stops a repeated INSERT … SELECT once the "
    "parts that it reads have merged."
)
_SEQUENTIAL = "select_sequential_consistency = 1"


def sentences(*steps: str) -> str:
    return " ".join(filter(None, dict.fromkeys(steps)))


def subject(statement: Statement) -> str:
    """Return its label for the start of a sentence."""
    return statement.label[0].upper() + statement.label[1:]


def safe_retry(seen: Observation, clean: Observation, attempt: Attempt, *, needs_token: bool = False) -> str:
    """Return all steps after which a retry of the insert is deduplicated. If it already is, there are none.

    A token comes with any change of tables or settings: without one, deduplication would drop equal batches.
    """
    if _is_unprotected_copy(seen, attempt):
        return REPEATABLE_COPY
    steps = [*key_steps(seen, clean, attempt), *deduplication_steps(seen, attempt)]
    if any(len(block.origins) > max(1, len(attempt.flushed_with)) for block in attempt.delivered):
        steps.append(f"{FOREGROUND}.")  # its send queue joins inserts
    table = seen.tables.shown(attempt.table)
    varying = _varying_columns(seen, clean, table)
    if column := next((name for name in seen.tables.partition_columns.get(table, ()) if name in varying), ""):
        steps.append(f"Partition {table} by a column of the input, not by `{column}`.")
    if not (attempt.token and any(attempt.token == usual.token for usual in clean.attempts)):
        needs_token |= bool(steps) and attempt.options.row_source is RowSource.DATA
        needs_token |= bool(varying) or not any(map(attempt.has_rows_of, clean.attempts))
    if needs_token:
        steps.append(token_step(clean, attempt.table))
    return sentences(*steps)


def _is_unprotected_copy(seen: Observation, attempt: Attempt) -> bool:
    """Return True for an INSERT … SELECT from a table that can merge, into one that keeps the copies of a row."""
    if attempt.options.row_source is RowSource.DATA:
        return False
    target = seen.tables.contents.get(seen.tables.shown(attempt.table))
    is_copy = any(sent.reads and attempt in sent.attempts for sent in seen.history.statements)
    replaces = target and target.unmerged and not (target.roles.totals or target.roles.sign)
    return is_copy and not replaces


def _varying_columns(seen: Observation, clean: Observation, table: str) -> set[str]:
    """Return the columns with a value that the run without faults lacks, whether program or server computes it."""
    found, usual = seen.tables.contents.get(table), clean.tables.contents.get(table)
    if not (found and usual):
        return set()
    found, usual = found.unmerged or found, usual.unmerged or usual
    columns = set(found.columns).intersection(usual.columns).difference(found.roles.totals, [found.roles.sign])
    return {name for name in columns if found.distinct(name) - usual.distinct(name)}


def on_cluster(seen: Observation) -> str:
    """Return the clause with a leading space, or nothing for a single server."""
    cluster = seen.cluster_in_sql()
    return f" ON CLUSTER {cluster}" if cluster else ""


def on_all_servers(seen: Observation, table: str) -> str:
    """Return what to select from, to read a system table of every server."""
    cluster = seen.cluster_in_sql()
    return f"clusterAllReplicas({cluster}, {table})" if cluster else table


def sync_all(seen: Observation, table: str = "TABLE") -> str:
    """Return the statement that brings every replica up to date."""
    return f"SYSTEM SYNC REPLICA{on_cluster(seen)} {table}{' LIGHTWEIGHT' if seen.is_cloud else ''}"


def fresh_read(seen: Observation, read: Statement, table: str) -> str:
    if not seen.is_cloud:
        return f"Run {sync_all(seen, table)} before the read, and again before every retry of it."
    if read.reloads or "Dictionary" in read.local_reads.values():
        return f"Run {sync_all(seen, table)} and then SYSTEM RELOAD DICTIONARY{on_cluster(seen)} NAME."
    if read.reads_catalog or read.is_sequential or isinstance(read.last_command, OptimizeTable | AttachPartition):
        sync = f"SYSTEM SYNC REPLICA {table} LIGHTWEIGHT"
        return f"Run {sync} on the same connection before the read, and again before every retry of it."
    return f"Set {_SEQUENTIAL} for every statement that reads rows, not only in a subquery."


def fresh_copy(seen: Observation, source: str) -> str:
    """Return how a statement gets all rows of its source, if it can run on a server that lacks some."""
    if seen.is_cloud:
        return f"Set {_SEQUENTIAL}."
    return f"Run {sync_all(seen, source)} first." if seen.can_change_servers else ""


def copy_once(seen: Observation, statement: Statement) -> str:
    """REPLACE PARTITION removes the other rows of the partition, so each load needs its own."""
    steps = [
        "Give each load its own partition, and copy it with REPLACE PARTITION, which overwrites that partition.",
        fresh_copy(seen, min(statement.reads, default="TABLE")),
    ]
    if statement.is_move:
        steps.append("Drop the source's partition after the REPLACE has succeeded.")
        steps.append("If it only stages this load, also drop and refill it after a failed insert.")
    return sentences(*steps)


def shared_rows(seen: Observation, table: str) -> str:
    """Return how to keep rows that the program left on one server."""
    if seen.is_cloud:
        return f"Give {table} {replicated_engine(seen)}, and read it with {_SEQUENTIAL}."
    if len({statement.replica for statement in seen.history.statements}) == 1 and not seen.can_change_servers:
        return f"Give {table} the engine MergeTree, which keeps its rows after a restart."
    return f"Give {table} {replicated_engine(seen)}, and run {sync_all(seen, table)} before reading it."


def fresh_subquery(seen: Observation, table: str) -> str:
    step = f"Run {sync_all(seen, table)} first"
    if seen.is_cloud:
        step = f"End the subquery itself with SETTINGS {_SEQUENTIAL}"
    return f"{step}, and wait for the mutation with mutations_sync = 2 (lightweight_deletes_sync for DELETE FROM)."


def replace_copies(seen: Observation, table: str) -> str:
    """Return the step that makes a repeated row harmless. A replicated table must stay replicated."""
    engine = "ReplacingMergeTree" if "" in seen.tables.contents[table].copies else "ReplicatedReplacingMergeTree"
    return f"Make {table} a {engine} whose ORDER BY identifies each row, and read it with FINAL."


def start_over(seen: Observation) -> str:
    """Return the remedy for a swap of tables whose outcome is unknown.

    With a new name in each attempt, it does not matter whether the failed swap is executed, now or later.
    """
    statements, clauses = seen.history.statements, ""
    if len(seen.topology.servers) > 1 and not any(statement.is_logged_ddl for statement in statements):
        if seen.has_replicated_table:
            clauses = " Use ON CLUSTER, and {uuid} in new ZooKeeper paths."
        elif any(statement.is_distributed_ddl for statement in statements):
            clauses = " Use ON CLUSTER."
    return (
        "After an error, do not retry the swap or rename its tables. Start over: create a staging table with a new "
        f"name, fill it, swap, and drop the table that was swapped out.{clauses}"
    )
