"""The remedies that depend on the deployment, or on whether a database replicates DDL."""

from __future__ import annotations

from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.history.statements import Statement
from replica.api.commands import AttachPartition, OptimizeTable

_SEQUENTIAL = "select_sequential_consistency = 1"


def on_cluster(seen: Observation) -> str:
    return "ON CLUSTER default" if seen.is_cloud else "ON CLUSTER '{cluster}'"


def sync_all(seen: Observation, table: str = "TABLE") -> str:
    """Return the statement that brings every replica up to date."""
    return f"SYSTEM SYNC REPLICA {on_cluster(seen)} {table}{' LIGHTWEIGHT' if seen.is_cloud else ''}"


def fresh_read(seen: Observation, read: Statement, table: str) -> str:
    if not seen.is_cloud:
        return (
            f"Run {sync_all(seen, table)} before it, and again before every retry of it. ON CLUSTER can be omitted "
            "only if both are sure to reach the same server."
        )
    if read.reloads or "Dictionary" in read.local_reads.values():
        reload = f"SYSTEM RELOAD DICTIONARY {on_cluster(seen)} NAME"
        return f"Run {sync_all(seen, table)} and then {reload}. A dictionary ignores the settings of a query."
    sync = f"SYSTEM SYNC REPLICA {table} LIGHTWEIGHT on the same connection before it, and again before every retry"
    if read.reads_catalog:
        return f"Run {sync}. {_SEQUENTIAL} does not cover system tables; it does cover _partition_id of the table."
    if read.is_sequential or isinstance(read.last_command, OptimizeTable | AttachPartition):
        return f"Run {sync}."
    return f"Set {_SEQUENTIAL} for the whole statement. Or run {sync}."


def shared_rows(seen: Observation, table: str) -> str:
    """Return how to keep rows that the program left on one server."""
    if seen.is_cloud:
        return f"Give {table} the engine MergeTree, and read it with {_SEQUENTIAL}."
    return (
        f"Use a replicated engine, and run {sync_all(seen, table)} before reading the table. If the program never "
        "changes servers, verify it with --routing sticky, and avoid Memory tables."
    )


def fresh_subquery(seen: Observation, table: str) -> str:
    step = (
        f"end the subquery itself with SETTINGS {_SEQUENTIAL}"
        if seen.is_cloud
        else f"run {sync_all(seen, table)} first"
    )
    return (
        f"List the keys in the statement. Or {step}, and wait for the mutation with mutations_sync = 2, or "
        "lightweight_deletes_sync = 2 for DELETE FROM."
    )


def start_over(seen: Observation) -> str:
    is_logged = any(statement.is_logged_ddl for statement in seen.history.statements)
    clauses = "" if is_logged else " … ON CLUSTER and {uuid} in its ZooKeeper path"
    fresh = f"with {_SEQUENTIAL}" if seen.is_cloud else f"after {sync_all(seen)}"
    return (
        f"After an error, start over: create the staging table again with CREATE OR REPLACE{clauses}, fill it, swap, "
        "and drop the table that was swapped out. Or copy it with ALTER TABLE … REPLACE PARTITION, which can be "
        f"repeated, {fresh}."
    )
