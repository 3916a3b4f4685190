"""The tables in which a Distributed table or a materialized view keeps its rows."""

from __future__ import annotations

import re
from collections.abc import Iterable

from clickhouse_sim.inspector.sources.discovery import TableName, is_named
from clickhouse_sim.inspector.sources.snapshot import Row, ServerReport

STRING = r"'(?:[^'\\]|\\.)*'"
NAME = rf"(?:{STRING}|`(?:[^`\\]|\\.)*`|\w+)"
"""Patterns for a literal and for a name in a statement that a server has formatted."""

_DISTRIBUTED = re.compile(rf" ENGINE = Distributed\(({NAME}), ({NAME}), ({NAME})")
_VIEW_TARGET = re.compile(rf" TO ({NAME})\.({NAME})")


def distributed_target(row: Row) -> tuple[str, TableName] | None:
    """Return the cluster and the local table for a row of system.tables, if it is a Distributed table."""
    if not (found := _DISTRIBUTED.search(row["create_table_query"])):
        return None
    cluster, database, table = map(_unquoted, found.groups())
    return cluster, (database or row["database"], table)


def view_targets(row: Row) -> set[TableName]:
    """Return the target of a materialized view, or both names that its inner table can have."""
    if found := _VIEW_TARGET.search(row["create_table_query"]):
        return {(_unquoted(found[1]), _unquoted(found[2]))}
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


def _unquoted(name: str) -> str:
    return re.sub(r"\\(.)", r"\1", name[1:-1]) if name[0] in "'`" else name
