"""Where a Distributed table or a materialized view keeps its rows, and a Replicated database its znodes."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable

from clickhouse_sim.inspector.sources.discovery import TableName, is_named
from clickhouse_sim.inspector.sources.snapshot import Row, ServerReport, is_path
from clickhouse_sim.inspector.sources.system_tables import PER_SERVER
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


def definitions_of(report: ServerReport) -> dict[TableName, Row]:
    return {(row["database"], row["name"]): row for row in report.rows.get("tables", ())}


def dependents(row: Row) -> set[TableName]:
    """Return the materialized views that the inserts into a table go through."""
    return set(zip(row["dependencies_database"], row["dependencies_table"], strict=False))


def named_targets(scope: str, servers: Iterable[ServerReport]) -> set[TableName]:
    """Return the tables behind the Distributed tables and materialized views that `scope` names.

    The target of a table's view is among them if a server lacks it, since the table's remedy must then create it.
    """
    targets: set[TableName] = set()
    servers = list(servers) if scope else []
    catalogs = [definitions_of(server) for server in servers if "tables" in server.rows]
    for catalog in catalogs:
        downstream = [name for name in catalog if is_named([name], scope)]
        for name in downstream:
            if distributed := distributed_target(catalog[name]):
                targets.add(distributed[1])
            elif catalog[name]["engine"] == "MaterializedView":
                targets |= view_targets(catalog[name])
        for name in downstream:
            row = catalog[name]
            behind = view_targets(row).intersection(catalog) if row["engine"] == "MaterializedView" else set()
            targets.update(target for target in behind if any(target not in other for other in catalogs))
            downstream += (behind | dependents(row)).intersection(catalog).difference(downstream)
    return targets


def has_differences(scope: str, servers: Iterable[ServerReport]) -> bool:
    """Whether the servers may disagree about the table that `scope` names, or about a view from or into it.

    Only the DDL logs show whether a statement is the reason, so a check of one table then has to read them too.
    That also holds for a table that no server lists, which one may have detached and another lost.
    """
    catalogs = [definitions_of(server) for server in servers if scope and "tables" in server.rows]
    related = set()
    for name, row in (item for catalog in catalogs for item in catalog.items()):
        behind = view_targets(row) if row["engine"] == "MaterializedView" else set()
        if distributed := distributed_target(row):
            behind.add(distributed[1])
        if is_named([name], scope):
            related |= {name, *dependents(row), *behind}
        elif is_named(behind, scope):
            related.add(name)
    if catalogs and not related and not is_path(scope):
        return all(name[0] != scope.strip('`"') for catalog in catalogs for name in catalog)
    return any(len({_without_replica(catalog.get(name)) for catalog in catalogs}) > 1 for name in related)


def _without_replica(row: Row | None) -> tuple[str, ...]:
    """Return a definition without the path and the replica's name, which may be written out."""
    if row is None:
        return ()
    query = row["create_table_query"]
    engine, given = engine_of(query)
    if engine.startswith("Replicated"):
        query = query.replace(", ".join(given[:2]), "", 1)
    return row["engine"], query, *row["string_tags"]


def uneven_views(servers: Iterable[ServerReport]) -> set[tuple[str, TableName]]:
    """Return each server with the views that it lacks, and that another has on the same replicated or Null table."""
    views: dict[tuple[TableName, str], dict[str, set[TableName]]] = defaultdict(dict)
    for server in servers:
        catalog = definitions_of(server)
        paths = {(row["database"], row["table"]): row["zookeeper_path"] for row in server.rows.get("replicas", ())}
        local = {name for name, row in catalog.items() if row["comment"] == PER_SERVER}
        for name, row in catalog.items():
            if name in paths or row["engine"] == "Null":
                views[name, paths.get(name, "")][server.name] = dependents(row) - local
    return {
        (server, view)
        for by_server in views.values()
        for server, own in by_server.items()
        for view in set().union(*by_server.values()) - own
    }
