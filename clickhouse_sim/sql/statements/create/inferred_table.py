"""Write the CREATE TABLE statement of `chsim insert --create`, and choose the table's path in the coordinator."""

from __future__ import annotations

from collections.abc import Collection, Set
from dataclasses import dataclass

from clickhouse_sim.sql.servers import Replica
from replica.api.commands import ColumnDefinition, CreateTable
from replica.api.errors import TableAlreadyExists
from replica.api.rows import Scan
from replica.protocol.quoting import backquote, backquote_if_needed, string_literal
from replica.schema import TableSchema
from replica.storage.parts.file_names import escape_for_file_name

_LINE_WIDTH = 100
# Unquoted, these words begin another clause of CREATE TABLE.
_KEYWORDS = ("check", "constraint", "foreign", "if", "index", "primary", "projection", "unique")


@dataclass(frozen=True, slots=True)
class InferredTable:
    """A replicated table to create. The keys are SQL, or empty."""

    database: str
    name: str
    schema: TableSchema
    order_by: str = ""
    partition_by: str = ""

    def statement(self, current_database: str, path: str | None = None) -> str:
        """Return the statement, wrapped between columns and clauses. Without a `path`, the server chooses one."""
        name = _identifier(self.name)
        if self.database != current_database:
            name = f"{_identifier(self.database)}.{name}"
        columns = [f"{_identifier(column.name)} {column.type}," for column in self.schema.columns]
        columns[0] = f"({columns[0]}"
        columns[-1] = f"{columns[-1].removesuffix(',')})"
        arguments = f"({string_literal(path)}, '{{replica}}')" if path else ""
        clauses = [f"ENGINE = ReplicatedMergeTree{arguments}"]
        if self.partition_by:
            clauses.append(f"PARTITION BY {self.partition_by}")
        clauses.append(f"ORDER BY {self.order_by or 'tuple()'}")
        return "\n".join(_wrap([f"CREATE TABLE {name}", *columns], indent="    ") + _wrap(clauses, indent=""))

    def definition(self, path: str) -> CreateTable:
        """Return what that statement is parsed into, without starting the SQL engine."""
        columns = tuple(ColumnDefinition(column.name, column.type.text) for column in self.schema.columns)
        order_by = self.order_by or "tuple()"
        return CreateTable(self.database, self.name, columns, path, "{replica}", order_by, self.partition_by)


def usual_path(database: str, table: str, shards: Collection[str]) -> str:
    """Return /clickhouse/tables/[{shard}/][database.]table.

    The database and table share one znode, so that no table's path is inside another's.
    """
    name = escape_for_file_name(table)
    if database != "default":
        name = f"{escape_for_file_name(database)}.{name}"
    if len(shards) > 1:
        return f"/clickhouse/tables/{{shard}}/{name}"
    if name in (*shards, "default"):  # the parent of paths with {shard} or {database}
        name = f"default.{name}"
    return f"/clickhouse/tables/{name}"


def unused_path(path: str, server: Replica, shards: Collection[str], stopped: Set[str]) -> str:
    """Return the first of `path`, `path_2`, `path_3`, … that has no znodes below it on any shard.

    Raises TableAlreadyExists if only `stopped` replicas use a path: their table may be the one to be created.
    """

    def children(znode: str) -> set[str]:
        paths = [znode, *(znode.replace("{shard}", shard) for shard in shards)]
        return set(server.scan(Scan("system", "zookeeper", ["name"], paths))["name"].cast("string").to_pylist())

    candidate, number = path, 1
    while children(candidate):
        replicas = children(f"{candidate}/replicas")
        if replicas and replicas <= stopped:
            raise TableAlreadyExists(
                f"{candidate} belongs to a table on {min(replicas)}, which is not running. "
                f"Run `chsim start {min(replicas)}` and repeat the command, or choose another table name"
            )
        number += 1
        candidate = f"{path}_{number}"
    return candidate


def _identifier(name: str) -> str:
    return backquote(name) if name.lower() in _KEYWORDS else backquote_if_needed(name)


def _wrap(phrases: list[str], indent: str) -> list[str]:
    """Fill lines with phrases. `textwrap` would also break inside a quoted name."""
    lines = phrases[:1]
    for phrase in phrases[1:]:
        if len(lines[-1]) + 1 + len(phrase) <= _LINE_WIDTH:
            lines[-1] += f" {phrase}"
        else:
            lines.append(indent + phrase)
    return lines
