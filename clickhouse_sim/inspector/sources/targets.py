"""Where a Distributed table or a materialized view keeps its rows, and a Replicated database its znodes."""

from __future__ import annotations

from collections.abc import Iterable

from clickhouse_sim.inspector.sources.discovery import TableName, is_named
from clickhouse_sim.inspector.sources.snapshot import Row, ServerReport, is_path
from clickhouse_sim.inspector.syntax import arguments, clauses, engine_of, leading_name, storage_clauses, unquoted


def distributed_target(row: Row) -> tuple[str, TableName] | None:
    """Return the cluster and the local table for a row of system.tables, if it is a Distributed table."""
    engine, given = engine_of(row["create_table_query"])
    if engine != "Distributed" or len(given) < 3:
        return None
    cluster, database, table = map(unquoted, given[:3])
    return cluster, (database or row["database"], table)


def database_path(row: Row) -> str:
    """Return the path for a row of system.databases, with its macros; "" unless it is a Replicated database."""
    path = unquoted(next(iter(arguments(row["engine_full"])), ""))
    return path if row["engine_full"].startswith("Replicated(") and is_path(path) else ""


def stated_target(query: str) -> TableName | None:
    """Return the table after the TO of a materialized view."""
    name, _ = leading_name(clauses(storage_clauses(query)[""], "TO").get("TO", ""))
    return (name[0], name[1]) if len(name) == 2 else None


def view_targets(row: Row) -> set[TableName]:
    """Return the target of a materialized view, or both names that its inner table can have."""
    if target := stated_target(row["create_table_query"]):
        return {target}
    return {(row["database"], f".inner.{row['name']}"), (row["database"], f".inner_id.{row['uuid']}")}


def named_targets(scope: str, servers: Iterable[ServerReport]) -> set[TableName]:
    """Return the tables behind the Distributed tables and materialized views that `scope` names."""
    targets: set[TableName] = set()
    for row in (row for server in servers for row in server.rows.get("tables", ())):
        if not scope or not is_named([(row["database"], row["name"])], scope):
            continue
        if distributed := distributed_target(row):
            targets.add(distributed[1])
        elif row["engine"] == "MaterializedView":
            targets |= view_targets(row)
    return targets
