"""The tables of one server, and the ways in which rows pass between them."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cached_property
from hashlib import sha256

from clickhouse_sim.sql.query.mirror.definitions import quoted
from clickhouse_sim.sql.text.references import TableName, references
from clickhouse_sim.verify.reading.connection import Server, literals
from clickhouse_sim.verify.statements.description import destinations, tables_in
from replica.api.commands import ColumnDefinition
from replica.api.errors import CannotGetCreateTableQuery, TableIsDropped, UnknownDatabase, UnknownTable
from replica.definition.sql_engine.syntax import Node, parse, walk
from replica.protocol.quoting import string_literal

STORING_ENGINES = re.compile(r"(?!Shared)\w*MergeTree|Memory|(Tiny|Stripe)?Log|Join|EmbeddedRocksDB")
PASSING_ENGINES = re.compile(r"(Materialized)?View|Buffer|Distributed|Null|Merge|Set|Dictionary|GenerateRandom")
STREAM_ENGINES = re.compile(r"Kafka|RabbitMQ|NATS|FileLog|\w+Queue")
EXTERNAL_ENGINES = re.compile(
    rf"{STREAM_ENGINES.pattern}|URL|File|S3|GCS|OSS|COSN|HDFS|AzureBlobStorage|MySQL|PostgreSQL|SQLite|MongoDB|Redis"
    r"|[OJ]DBC|(Iceberg|DeltaLake|Hudi|Paimon)\w*"
)
_RETRIES = 10


@dataclass(frozen=True)
class Table:
    """`modified` is the Unix time of its definition. A replicated table has a ZooKeeper `path` and a `replica` name.

    `dependents` are the views, in any database, to which the server passes its inserts.
    """

    server: Server
    name: TableName
    engine: str
    definition: str
    uuid: str
    modified: int
    partition_key: str
    sorting_key: str
    path: str
    replica: str = ""
    dependents: Sequence[TableName] = field(default=(), compare=False)

    @cached_property
    def identity(self) -> str:
        """Differs from that of a later table with the same name. Without a UUID or znodes, ALTER changes it too."""
        if self.uuid:
            return self.uuid
        if self.path:
            parent, _, name = self.path.rpartition("/")
            where = f"path = {string_literal(parent or '/')} AND name = {string_literal(name)}"
            for created in self.server.column(f"SELECT czxid FROM system.zookeeper WHERE {where}"):
                return f"{self.name} {created}"
        return f"{self.modified} {sha256(ascii(self.definition).encode()).hexdigest()[:16]}"

    @property
    def has_parts(self) -> bool:
        return self.engine.endswith("MergeTree")

    @property
    def merging_mode(self) -> str:
        return self.engine.removeprefix("Replicated").removesuffix("MergeTree") if self.has_parts else ""

    @property
    def is_stored(self) -> bool:
        return bool(STORING_ENGINES.fullmatch(self.engine))

    @property
    def condition(self) -> str:
        """Selects its rows in a system table."""
        return f"database = {string_literal(self.name.database)} AND table = {string_literal(self.name.table)}"

    def count(self) -> int:
        return int(self.server.query(f"SELECT count() FROM {quoted(self.name)}") or 0)

    @cached_property
    def tree(self) -> Node:
        return parse(self.definition)

    @cached_property
    def storage(self) -> Node:
        """Its ENGINE, with the clauses that follow."""
        return next((node for node in walk(self.tree) if node["type"] == "Storage"), {})

    @cached_property
    def columns(self) -> list[ColumnDefinition]:
        rows = self.server.rows(f"DESCRIBE TABLE {quoted(self.name)}")
        return [ColumnDefinition(row[0], row[1], row[3] or None, row[2] or "DEFAULT") for row in rows]

    @cached_property
    def destinations(self) -> list[TableName]:
        if self.engine not in ("MaterializedView", "Buffer", "Distributed"):
            return []
        inner = f".inner_id.{self.uuid}" if self.uuid else f".inner.{self.name.table}"
        return list(destinations(self.tree, self.name.database)) or [TableName(self.name.database, inner)]

    @cached_property
    def selected(self) -> list[TableName]:
        """The tables in the query of a view."""
        return tables_in(self.tree["select"], self.name.database) if self.engine.endswith("View") else []

    @cached_property
    def trigger(self) -> TableName | None:
        """The table whose inserts a materialized view receives."""
        if self.engine != "MaterializedView":
            return None
        return next((reference.name for reference in references(self.tree["select"], self.name.database)), None)


def has_definition(server: Server, name: TableName) -> bool:
    """Return True for a table that exists or is detached."""
    try:
        return bool(server.query(f"SHOW CREATE TABLE {quoted(name)}"))
    except (CannotGetCreateTableQuery, UnknownDatabase, UnknownTable):
        return False


class Catalog(dict[TableName, Table]):
    @classmethod
    def read(cls, server: Server, databases: Collection[str]) -> Catalog:
        for _ in range(_RETRIES):
            with suppress(UnknownTable, TableIsDropped):  # an old ClickHouse release fails during a RENAME or DROP
                return cls._read(server, databases)
        return cls._read(server, databases)

    @classmethod
    def _read(cls, server: Server, databases: Collection[str]) -> Catalog:
        where, uuid = f"database IN {literals(databases)}", "''" if server.is_legacy else "uuid"
        rows = server.rows(
            f"SELECT database, name, engine, create_table_query, {uuid}, toUInt32(metadata_modification_time), "
            "partition_key, sorting_key, arrayStringConcat(arrayConcat(dependencies_database, dependencies_table), "
            rf"'\0') FROM system.tables WHERE {where} AND NOT is_temporary"
        )
        replicas = {}
        if any(row[2].startswith("Replicated") for row in rows):
            sql = f"SELECT database, table, zookeeper_path, replica_name FROM system.replicas WHERE {where}"
            replicas = {TableName(*row[:2]): (row[2], row[3]) for row in server.rows(sql)}
        catalog = cls()
        for database, table, engine, definition, uuid, modified, partition_key, sorting_key, views in sorted(rows):
            name, uuid = TableName(database, table), uuid if uuid.strip("0-") else ""
            keys, (path, replica) = (partition_key, sorting_key), replicas.get(name, ("", ""))
            parts = views.split("\0") if views else []  # all databases, then all names
            dependents = list(map(TableName, parts, parts[len(parts) // 2 :]))
            catalog[name] = Table(
                server, name, engine, definition, uuid, int(modified), *keys, path, replica, dependents
            )
        return catalog

    def only(self, is_kept: Callable[[Table], bool]) -> Catalog:
        """The inner table of a view stays with it."""
        kept = [table for table in self.values() if is_kept(table)]
        inner = [name for table in kept for name in table.destinations if name.table.startswith(".inner")]
        return Catalog({table.name: table for table in (*kept, *filter(None, map(self.get, inner)))})

    def shown(self, name: TableName) -> str:
        """An inner table has the name of its view."""
        views = self.values() if name.table.startswith(".inner") else ()
        return str(next((view.name for view in views if name in view.destinations), name))

    def chain(self, name: TableName) -> list[Table]:
        """Return a table and those to which it passes its rows unchanged."""
        return self._closure([name], lambda table: table.destinations)

    def written_through(self, names: Iterable[TableName]) -> list[Table]:
        def following(table: Table) -> Iterator[TableName]:
            yield from table.destinations
            yield from (view.name for view in self.values() if view.trigger == table.name)

        return self._closure(names, following)

    def read_through(self, names: Iterable[TableName]) -> list[Table]:
        def following(table: Table) -> Iterable[TableName]:
            if table.engine in ("Merge", "Dictionary"):  # its sources are not named in a query
                return [other.name for other in self.values() if other.is_stored]
            return table.destinations or table.selected

        return self._closure(names, following)

    def _closure(self, names: Iterable[TableName], following: Callable[[Table], Iterable[TableName]]) -> list[Table]:
        found: dict[TableName, Table] = {}
        waiting = list(names)
        for name in waiting:
            if name in self and name not in found:
                found[name] = self[name]
                waiting += following(self[name])
        return list(found.values())
