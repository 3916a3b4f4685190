"""The steps that make the copies of a table replicas of one of them. The rows of the others are not added.

Each server that joins gets a new replica beside its table, and swaps the names. The original stays. Everything before
the swap can be repeated, and the swaps come last, so the next check continues an interrupted conversion.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import count

from clickhouse_sim.access.redaction import HIDDEN
from clickhouse_sim.inspector.diagnosis.definitions.row_counts import partitions
from clickhouse_sim.inspector.diagnosis.recovery.rebuilds import in_replicated_database
from clickhouse_sim.inspector.diagnosis.remedies.remedy_values import dropping_replica
from clickhouse_sim.inspector.diagnosis.remedies.steps import Step, Type
from clickhouse_sim.inspector.model.copies import NEW_SUFFIX, OLD_SUFFIX, Catalog, Copy, ShardTable, is_inner
from clickhouse_sim.inspector.model.hosts import macros, replica_name, table_names
from clickhouse_sim.inspector.sources.discovery import TableName, sql_name
from replica.protocol.quoting import string_literal
from replica.storage.parts.file_names import escape_for_file_name


class Conversion:
    """`kept` are the copies, of one path or server, whose rows become those of the table."""

    def __init__(self, catalog: Catalog, shard: ShardTable, kept: list[Copy]) -> None:
        self._catalog, self._shard, self._source = catalog, shard, kept[0]
        self._joining = [copy for copy in shard.copies if copy not in kept or not copy.status]
        self._is_ddl_replicated = in_replicated_database(catalog.snapshot, shard.name)
        database, name = shard.name
        self._new = database, name + NEW_SUFFIX
        self.old = database, _unused(name + OLD_SUFFIX, lambda table: self._exists((database, table)))
        self._staged = catalog.copies.get(self._new, {})

    def obstacle(self) -> str:
        """Return why there are no steps, or ""."""
        copies, servers = self._shard.copies, {copy.report.name for copy in self._shard.copies}
        definitions = [copy.definition for copy in copies if copy.definition]
        if len(definitions) < len(copies) or any("parts" not in copy.report.rows for copy in copies):
            return "its definition or parts were not read"
        if self._catalog.snapshot.unsearched:
            return "the znodes, which show the paths and replicas that are in use, could not be read"
        if len({definition.structure for definition in definitions}) > 1:
            return "its definitions differ, which ALTER must correct first"
        if any(HIDDEN in definition.arguments + definition.keys + definition.settings for definition in definitions):
            return "its engine clause has strings that this report hides"
        elsewhere = self._catalog.copies[self._shard.name].keys() - servers
        if self._is_ddl_replicated and (self._source.status or elsewhere):
            return "DDL in its Replicated database also acts on servers that must keep the table"
        if is_inner(self._shard.name):
            return "it belongs to a materialized view, which must be created again"
        for copy in copies:
            if copy.table is None:
                continue
            for replica in copy.table.replicas:
                is_in_other_shard = replica.server and replica.server.server not in servers
                if is_in_other_shard or (replica.server is None and copy in self._joining):
                    return f"{copy.path} also has the replica {replica.name}, which is unread or in another shard"
        if len({_replica(copy) if copy in self._joining else copy.replica for copy in copies}) < len(copies):
            return "two of the servers have the same replica name"
        staged = filter(None, (self._staged.get(copy.report.name) for copy in self._joining))
        if any(copy.path != self._path() for copy in staged):
            return f"{sql_name(self._new)} exists with another path"
        return ""

    def steps(self) -> list[Step]:
        source, table = self._source, self._shard.name
        ddl_servers = self._joining[:1] if self._is_ddl_replicated else self._joining
        steps = [*self._stale_replica_drops(), *map(self._create, ddl_servers)]
        if self._is_ddl_replicated:
            steps += (Step(Type.SYNC_DATABASE, self._host(copy), table) for copy in self._joining)
        if not source.status:
            own = sorted(partitions(source.parts))
            steps += (Step(Type.COPY_PARTITION, self._host(source), self._new, name, other=table) for name in own)
        steps += (Step(Type.SYNC_REPLICA, self._host(copy), self._new) for copy in self._joining)
        return steps + [step for copy in ddl_servers for step in self._swap(copy)]

    def _exists(self, name: TableName) -> bool:
        reports = (copy.report for copy in self._joining)
        return bool(self._catalog.copies.get(name)) or any(name in table_names(r, "detached_tables") for r in reports)

    def _stale_replica_drops(self) -> Iterator[Step]:
        """A server's earlier replica at the kept path would refuse the new one."""
        if self._source.table is None:
            return
        names = set(map(_replica, self._joining))
        for replica in self._source.table.replicas:
            if replica.name in names and not (replica.is_active or replica.server):
                yield dropping_replica(replica, self._host(self._source), self._shard.name)

    def _path(self) -> str:
        if self._source.status:
            return self._source.path
        if staged := self._staged.get(self._source.report.name):
            return staged.path
        shards = {macros(copy.report).get("shard") for copy in self._joining}
        shard = shards.pop() if len(shards) == 1 else None
        names = "/".join(map(escape_for_file_name, self._shard.name))
        path = f"/clickhouse/tables/{shard or min(map(_replica, self._joining))}/{names}"
        return _unused(path, self._catalog.paths.__contains__)

    def _create(self, copy: Copy) -> Step:
        """The path is written out, because a wrong macro may be the cause. A Replicated database chooses its own."""
        assert copy.definition
        _, engine, _, arguments, keys, settings = copy.definition
        own = [] if self._is_ddl_replicated else [string_literal(self._path()), string_literal(_replica(copy))]
        engine = f"Replicated{engine}({', '.join(filter(None, [*own, arguments]))})"
        text = f" AS {sql_name(self._shard.name)} ENGINE = {engine}{keys}{settings}"
        return Step(Type.CREATE_TABLE, self._host(copy), self._new, "TABLE", text)

    def _swap(self, copy: Copy) -> list[Step]:
        """In an Atomic database, whose tables have a UUID, RENAME would stop the materialized views of the table."""
        host, table = self._host(copy), self._shard.name
        if copy.uuid:
            moves = [(Type.EXCHANGE_TABLES, table, self._new), (Type.RENAME_TABLE, self._new, self.old)]
        else:
            moves = [(Type.RENAME_TABLE, table, self.old), (Type.RENAME_TABLE, self._new, table)]
        return [Step(move, host, one, other=other) for move, one, other in moves]

    def _host(self, copy: Copy) -> str:
        return self._catalog.hosts[copy.report.name]


def _replica(copy: Copy) -> str:
    """Without macros and replicas, a server has only its URL."""
    return replica_name(copy.report).rpartition("/")[2]


def _unused(name: str, is_taken: Callable[[str], bool]) -> str:
    return next(free for free in (f"{name}{number or ''}" for number in count()) if not is_taken(free))
