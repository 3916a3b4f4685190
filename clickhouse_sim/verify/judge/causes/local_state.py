"""Explain wrong rows by state that only some servers have: local tables and views, dictionaries, and late DDL."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import takewhile
from typing import NamedTuple

from clickhouse_sim.faults.catalog import Effect
from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.history.statements import Statement
from clickhouse_sim.verify.judge.causes.remedies import on_cluster, shared_rows, subject, sync_all
from clickhouse_sim.verify.judge.causes.sessions import lost_session
from clickhouse_sim.verify.judge.deduplication import replicated_engine
from clickhouse_sim.verify.report import Cause
from replica.api.commands import CreateView
from replica.api.fault_points import Point

_ROUTING = "If production has one server, use --replicas 1, and for replicas without failover --routing sticky."


class _LocalRead(NamedTuple):
    """A read of a dictionary or table of which each server has its own rows."""

    reader: Statement
    table: str
    server: str
    engine: str


def left_behind(seen: Observation, wrong: set[str]) -> Cause | None:
    """Find a server that lacked something other than the entries of a replication log."""
    return _late_ddl(seen) or _local_table(seen, wrong) or _local_view(seen) or lost_session(seen, only_tables=True)


def _late_ddl(seen: Observation) -> Cause | None:
    """Find a statement that ran on a server which had not yet executed a delayed DDL statement."""
    for hit in seen.hits:
        if hit.injection.fault.effect is not Effect.DELAY_DDL:
            continue
        following = seen.history.statements[hit.statement.number :]
        before_next_ddl = takewhile(lambda later: not later.is_distributed_ddl, following)
        moved = next((later for later in before_next_ddl if later.replica != hit.statement.replica), None)
        if not moved:
            continue
        why = f"{subject(moved)} ran on {moved.replica} before that server had executed {hit.place}."
        if hit.statement.is_logged_ddl:
            return Cause(
                "late-ddl",
                f"{why} The other replicas of a database execute DDL in the background.",
                "Let DDL wait for all servers, and fail on a timeout. After an error, begin with DDL in that "
                "database, such as CREATE OR REPLACE of the staging table: each server executes it in order.",
            )
        return Cause(
            "late-ddl",
            f"{why} After a timeout, ON CLUSTER continues in the background.",
            "After an error, begin with a statement that has ON CLUSTER, such as CREATE OR REPLACE of the "
            "staging table: each server executes these in order. Let it fail on a timeout.",
        )
    return None


def _local_table(seen: Observation, wrong: set[str]) -> Cause | None:
    """Find rows that the program left behind on a server, in a non-replicated table that is wrong or used again."""
    crashes = {hit.statement for hit in seen.hits if hit.injection.fault.effect is Effect.KILL_REPLICA}
    for attempt in seen.attempts:
        if not attempt.stored() or attempt.error or attempt.paths:
            continue
        written = seen.tables_written([attempt])
        if written.isdisjoint(wrong | _tables_used(seen, seen.history.statements[attempt.statement :])):
            continue
        is_volatile = (Point.AFTER_COMMIT, "") not in attempt.points  # a Memory table
        for later in seen.history.statements[attempt.statement :]:
            if later.replica != attempt.replica:
                what = f"continued on {later.replica}. {_ROUTING}"
            elif is_volatile and later in crashes:
                what = "continued after its crash."
            else:
                continue
            return Cause(
                "local-table",
                f"Only {attempt.replica} had the rows of insert {attempt.number} in {attempt.table}, which is "
                f"not replicated, and the run {what}",
                shared_rows(seen, attempt.table),
            )
    return None


def _tables_used(seen: Observation, statements: Sequence[Statement]) -> set[str]:
    """Return the tables that the statements read, change or rename. An insert does not use its target's rows."""
    names: set[str] = set()
    for statement in statements:
        names |= statement.reads | {table for table, _ in statement.local_reads}
        if not statement.is_insert:
            names.update(map(".".join, statement.facts.tables))
    return set(map(seen.tables.shown, names))


def _local_view(seen: Observation) -> Cause | None:
    """Find an insert on a server that lacks a materialized view, because it was created without ON CLUSTER."""
    statements = seen.history.statements
    for create in statements:
        views = [command for command in create.commands if isinstance(command, CreateView)]
        if create.is_distributed_ddl or not views:
            continue
        sources = {seen.tables.shown(f"{view.source_database}.{view.source_table}") for view in views}
        for later in statements[create.number :]:
            if later.replica != create.replica and sources & seen.tables_written(later.attempts):
                return Cause(
                    "local-view",
                    f"{subject(later)} ran on {later.replica}, but {create.label} had created the materialized view "
                    f"only on {create.replica}. A view sees only the inserts that its own server receives.",
                    "Create the view and its target with ON CLUSTER.",
                )
    return None


def unreplicated_source(seen: Observation, clean: Observation) -> Cause | None:
    """Find a read of a table that the schema or the setup filled on another server only."""
    if len(seen.topology.shards) != 1:
        return None
    usual = {(statement.replica, name) for statement in clean.history.statements for name in statement.reads}
    sources = {name for _, name in usual} - clean.tables_written(clean.attempts)
    for reader in seen.history.statements:
        for name in sorted(reader.reads & sources & clean.tables.contents.keys()):
            is_on_one_server = 1 in clean.tables.contents[name].copies.get("", Counter()).values()
            if is_on_one_server and len(reader.servers) == 1 and (reader.replica, name) not in usual:
                why = f"{subject(reader)} read {name} on {reader.replica}. It is not replicated, and its rows are"
                remedy = f"Give {name} {replicated_engine(seen)}."
                return Cause("local-table", f"{why} on another server. {_ROUTING}", remedy)
    return None


def missed_local_write(seen: Observation) -> Cause | None:
    """Find a read of a dictionary or local table on a server that an earlier reload or insert did not reach."""
    statements = seen.history.statements
    for reader, table, server, engine in _local_reads(seen):
        for writer in reversed(statements[: reader.number - 1]):
            reached = {on for name, on in writer.reloads if name in (table, "") and engine == "Dictionary"}
            reached |= {attempt.replica for attempt in writer.attempts if table in dict(attempt.parts())}
            if server in reached and engine == "Dictionary":
                break  # a reload replaces all rows
            is_repeated = any(
                later.replica == server and later.sql == writer.sql
                for later in statements[writer.number : reader.number - 1]
            )
            if reached and server not in reached and not is_repeated:
                why = (
                    f"{subject(reader)} read {table} on {server}, but {writer.label} had reached only "
                    f"{', '.join(sorted(reached))}. Each server has its own rows of a {_kind(engine)}."
                )
                return Cause("local-state", why, _local_remedy(seen, table, engine))
    return None


def changed_rows(seen: Observation, changed: str) -> Cause:
    """Describe wrong values in a table whose cause is not established, and name a read of server-local state."""
    why = f"{changed} has the right number of rows, but some have other values than without the fault."
    for reader, table, server, engine in _local_reads(seen):
        read = (
            f"{subject(reader)} read the {_kind(engine)} {table} on {server}, whose rows may differ between servers"
        )
        return Cause("changed-rows", f"{why} {read} and after a restart.", _local_remedy(seen, table, engine))
    remedy = (
        "Retry with the same values, and take any version from the input, so that a retry cannot replace a later "
        "update. If the columns that differ do not matter, name the others with --key."
    )
    return Cause("changed-rows", why, remedy)


def _local_reads(seen: Observation) -> Iterator[_LocalRead]:
    """Yield the reads of server-local state from the first fault to the last write."""
    statements = seen.history.statements
    first = seen.hits[0].statement.number if seen.hits else 1
    last = max((statement.number for statement in statements if not statement.is_read), default=0)
    for reader in statements[first - 1 : last]:
        for (table, server), engine in reader.local_reads.items():
            yield _LocalRead(reader, table, server, engine)


def _kind(engine: str) -> str:
    return "dictionary" if engine == "Dictionary" else f"{engine} table"


def _local_remedy(seen: Observation, table: str, engine: str) -> str:
    if engine == "Dictionary":
        return (
            f"After writing to the table that it loads, run {sync_all(seen)}, and then SYSTEM RELOAD DICTIONARY"
            f"{on_cluster(seen)} {table}."
        )
    return shared_rows(seen, table)
