"""Each server's copy of a table, grouped by the shard whose servers should have the same rows."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import cached_property
from itertools import permutations
from typing import NamedTuple

from clickhouse_sim.inspector.model.definitions import replication
from clickhouse_sim.inspector.model.hosts import Layout, labels, replica_name, responding
from clickhouse_sim.inspector.model.table import Table
from clickhouse_sim.inspector.sources.discovery import TableName, is_below, is_named
from clickhouse_sim.inspector.sources.snapshot import Row, ServerReport, Snapshot, is_path
from clickhouse_sim.inspector.sources.system_tables import PER_SERVER
from clickhouse_sim.inspector.sources.targets import dependents, distributed_target, view_targets
from clickhouse_sim.inspector.syntax import KEYS, engine_of, storage_clauses, terms, unquoted, words

NEW_SUFFIX, OLD_SUFFIX = "_chsim_new", "_chsim_old"
"""A conversion fills a table with the first suffix, and keeps the original under the second."""

_OF_CONVERSION = re.compile(rf"({NEW_SUFFIX}|{OLD_SUFFIX})[0-9]*$")
_SCRATCH = re.compile(r"(^|[_.])(tmp|temp|scratch|staging|backup|bak|old)[0-9]*($|[_.])", re.IGNORECASE)


class Definition(NamedTuple):
    """The pieces of a CREATE TABLE. `engine` and `arguments` are those of the non-replicated form."""

    columns: str
    engine: str
    path: str  # a string literal, with its macros
    arguments: str
    keys: str  # with the TTL
    settings: str

    @property
    def structure(self) -> tuple[str, ...]:
        """Equal for tables that can be replicas of each other."""
        return self.columns, self.engine, self.arguments, self.keys


@dataclass(eq=False)
class Copy:
    """A table on one server.

    `row` and `status` are from system.tables and system.replicas, and `parts` are the active ones with rows. `table`
    has the znodes, if this server is among their replicas.
    """

    report: ServerReport
    row: Row | None = None
    status: Row | None = None
    parts: list[Row] = field(default_factory=list)
    table: Table | None = None

    @property
    def path(self) -> str:
        """The path as the server knows it, after the name of any auxiliary Keeper; "" for a non-replicated table."""
        path = str(self.status["zookeeper_path"]).rstrip("/") if self.status else ""
        stated = replication(self.query)
        keeper, separator, _ = unquoted(stated[0]).partition(":/") if stated else ("", "", "")
        is_auxiliary = separator and "/" not in keeper and keeper != "default"
        return f"{keeper}:{path}" if is_auxiliary and path.startswith("/") else path

    @property
    def replica(self) -> str:
        return str(self.status["replica_name"]) if self.status else replica_name(self.report)

    @property
    def engine(self) -> str:
        return str(self.row["engine"]) if self.row else ""

    @property
    def query(self) -> str:
        return str(self.row["create_table_query"]) if self.row else ""

    @property
    def uuid(self) -> str:
        """It is "" in a database that is not Atomic, whose tables have a UUID of zeros."""
        return str(self.row["uuid"]) if self.row and self.row["uuid"].strip("0-") else ""

    @property
    def rows(self) -> int:
        return sum(part["rows"] for part in self.parts)

    @cached_property
    def definition(self) -> Definition | None:
        """The pieces of its statement, if it is a MergeTree table."""
        stated, (engine, given) = storage_clauses(self.query), engine_of(self.query)
        if not (self.query.startswith("CREATE TABLE ") and engine.endswith("MergeTree")):
            return None
        replicated = replication(self.query)
        return Definition(
            columns="".join(f" {term.text}" for term in terms(stated[""]) if term.text[0] == "("),
            engine=engine.removeprefix("Replicated"),
            path=replicated[0] if replicated else "",
            arguments=", ".join(given[len(replicated) :]),
            keys="".join(f" {key} {stated[key]}" for key in KEYS if key in stated),
            settings=f" SETTINGS {stated['SETTINGS']}" if "SETTINGS" in stated else "",
        )


class Reader(NamedTuple):
    """A Distributed table."""

    name: TableName
    cluster: str


class Member(NamedTuple):
    """A server in a cluster. `internal_replication` is -1 if it is unknown."""

    shard: int
    report: ServerReport
    internal_replication: int


@dataclass
class ShardTable:
    """The copies of one table in one shard. `reason` says what makes their servers a shard."""

    name: TableName
    copies: list[Copy]
    reason: str
    readers: list[Reader]


class Catalog:
    """The tables of the servers that responded.

    `copies` has the MergeTree tables, and `definitions` those of all engines, by table and then by server. `hosts`
    says what to call each server.
    """

    def __init__(self, snapshot: Snapshot, tables: list[Table]) -> None:
        self.snapshot, self.tables = snapshot, tables
        self.layout = Layout(snapshot)
        self.copies: dict[TableName, dict[str, Copy]] = defaultdict(dict)
        self.definitions: dict[TableName, dict[str, Copy]] = defaultdict(dict)
        self.hosts = labels(snapshot)
        self._readers: dict[TableName, set[Reader]] = defaultdict(set)
        self._sources: dict[TableName, set[TableName]] = defaultdict(set)  # a view's, and its target's view
        self._local: set[TableName] = set()
        self._ports: dict[str, int] = {}
        for report in responding(snapshot):
            self._add_definitions(report)
            for row in report.rows["replicas"]:
                self._copy((row["database"], row["table"]), report).status = row
            for row in report.rows.get("parts", ()):
                copy = self.copies.get((row["database"], row["table"]), {}).get(report.name)
                if copy and row["active"] and row["rows"]:
                    copy.parts.append(row)
        for table in tables:
            for replica in table.replicas:
                if (state := replica.server) and (copy := self.copies.get(state.table_name, {}).get(state.server)):
                    copy.table = table
                    if host := table.host(replica):
                        self._ports[state.server] = host.tcp_port
        if predates_plain_tables(snapshot):  # only a Distributed table shows that they exist
            for name in self._readers.keys() - self.copies.keys():
                if name[0] != "system":
                    for report in responding(snapshot):
                        self._copy(name, report)

    def _copy(self, name: TableName, report: ServerReport) -> Copy:
        return self.copies[name].setdefault(report.name, Copy(report))

    def _add_definitions(self, report: ServerReport) -> None:
        for row in report.rows.get("tables", ()):
            database, query = row["database"], row["create_table_query"]
            name = database, row["name"]
            for view in dependents(row):
                self._sources[view].add(name)
            copy = self.definitions[name][report.name] = Copy(report, row)
            if row["comment"] == PER_SERVER:
                self._local.add(name)
            if row["engine"].endswith("MergeTree") and not row["engine"].startswith("Shared"):
                self.copies[name][report.name] = copy
            elif distributed := distributed_target(row):
                cluster, target = distributed
                self._readers[target].add(Reader(name, self.layout.expanded(report, cluster)))
            elif row["engine"] == "MaterializedView":
                targets = view_targets(row)
                for target_name in targets:
                    self._sources[target_name].add(name)
                if _reads_system_table(query):
                    self._local |= targets

    @cached_property
    def paths(self) -> set[str]:
        """The paths that are in use, in ZooKeeper or on a server."""
        return {copy.path for copies in self.copies.values() for copy in copies.values()}.union(self.snapshot.tables)

    @cached_property
    def _by_address(self) -> dict[tuple[str, int], list[ServerReport]]:
        found = defaultdict(list)
        for report in responding(self.snapshot):
            for address in self.layout.addresses((report.name, self._ports.get(report.name, 0))):
                found[address].append(report)
        return found

    def members(self, report: ServerReport, cluster: str) -> list[Member]:
        """Return the servers that were read, as `report` lists them. Each server means itself by "localhost"."""
        found = []
        for row in report.rows.get("clusters", ()):
            if row["cluster"] == cluster:
                servers = self._by_address.get((row["host_name"], row["port"]), [])
                servers = [server for server in servers if server is report] or servers
                if len(servers) == 1:
                    found.append(Member(row["shard_num"], servers[0], row["internal_replication"]))
        return found

    def replicas_of(self, report: ServerReport) -> list[ServerReport]:
        """Return the other servers of its shard."""
        return self._replicas[report.name]

    @cached_property
    def _replicas(self) -> dict[str, list[ServerReport]]:
        """Without macros and clusters, a server that shares all its paths with another shows their shard."""
        reports = responding(self.snapshot)
        paths = {each.name: {row["zookeeper_path"] for row in each.rows["replicas"]} - {""} for each in reports}
        found = defaultdict(list)
        for one, other in permutations(reports, 2):
            fewer, more = sorted((paths[one.name], paths[other.name]), key=len)
            if (fewer and fewer <= more) or self.layout.are_replicas(one, other):
                found[one.name].append(other)
        return found

    def are_peers(self, name: TableName, one: Copy, other: Copy) -> bool:
        """Whether two servers should have the same definition of a table, even if they are in different shards."""
        used = {reader.cluster for reader in self._readers.get(name, ())}
        for copy in (one, other):
            if copy.row and (distributed := distributed_target(copy.row)):
                used.add(self.layout.expanded(copy.report, distributed[0]))
        return self.layout.are_peers(one.report, other.report, used)

    def comparable(self, name: TableName) -> list[Copy]:
        """Return the table's definition on each server, unless it is read-only there or differs on purpose."""
        copies = [copy for copy in self.definitions[name].values() if _is_loaded(copy)]
        return [] if name in self._local or self._is_local(name, copies) else copies

    def senders(self, name: TableName) -> set[TableName]:
        """Return the Distributed tables whose inserts reach the table, also through materialized views."""
        upstream = [name]
        for table in upstream:
            upstream += self._sources.get(table, set()).difference(upstream)
        return {reader.name for table in upstream for reader in self._readers.get(table, ())}

    def shard_tables(self) -> Iterator[ShardTable]:
        """Yield the selected tables that several servers of a shard have, unless they are local on purpose."""
        for name, by_server in sorted(self.copies.items()):
            copies = [copy for copy in by_server.values() if _is_loaded(copy)]
            if self.is_selected(name) and not self._is_local(name, copies):
                yield from self._by_shard(name, copies)

    def selected_names(self) -> set[TableName]:
        """Return the selected MergeTree tables, and the Distributed tables that read them or send to them."""
        names = set(filter(self.is_selected, list(self.copies)))
        return names.union(*map(self.senders, names))

    def selected_views(self) -> set[TableName]:
        """Return the materialized views that read a selected table, or write to one."""
        found = set()
        for name, sources in self._sources.items():
            if self.is_selected(name) or any(map(self.is_selected, sources)):
                found |= {name, *sources}
        copies = ((name, copy) for name in found for copy in self.definitions.get(name, {}).values())
        return {name for name, copy in copies if copy.engine == "MaterializedView"}

    def is_selected(self, name: TableName) -> bool:
        """A Distributed table selects the table that it reads."""
        scope = self.snapshot.scope
        if is_path(scope):
            paths = (copy.table.path if copy.table else copy.path for copy in self.copies.get(name, {}).values())
            return scope == "/" or any(path and is_below(path, scope) for path in paths)
        names = [name, *(reader.name for reader in self._readers.get(name, ()))]
        return not scope or is_named(names, scope) or name[0] == self.snapshot.named_database

    def _is_local(self, name: TableName, copies: list[Copy]) -> bool:
        if is_of_conversion(name):
            return True
        is_scratch = _SCRATCH.search(".".join(name)) is not None and name not in self._readers
        return not any(copy.status for copy in copies) and (is_scratch or name in self._local)

    def _by_shard(self, name: TableName, copies: list[Copy]) -> Iterator[ShardTable]:
        readers = sorted(self._readers.get(name, ()))
        by_place = {(copy.report.name, self._ports.get(copy.report.name, 0)): copy for copy in copies}
        for places, reason in self.layout.shards(tuple(by_place), frozenset(reader.cluster for reader in readers)):
            yield ShardTable(name, [by_place[place] for place in places], reason, readers)


def _reads_system_table(query: str) -> bool:
    tokens = words(query)
    return ("FROM", "system", ".") in zip(tokens, tokens[1:], tokens[2:], strict=False)


def _is_loaded(copy: Copy) -> bool:
    """A read-only table has its own finding. One that was created during the read has no status."""
    if copy.status:
        return bool(copy.path) and not copy.status["is_readonly"]
    return not copy.engine.startswith("Replicated")


def is_inner(name: TableName) -> bool:
    """Whether the table stores the rows of a materialized view without TO."""
    return name[1].startswith((".inner.", ".inner_id."))


def is_of_conversion(name: TableName) -> bool:
    return _OF_CONVERSION.search(name[1]) is not None


def plain_tables(report: ServerReport) -> set[TableName]:
    """Return the names of the server's non-replicated MergeTree tables."""
    rows = (row for row in report.rows.get("tables", ()) if row["engine"].endswith("MergeTree"))
    return {(row["database"], row["name"]) for row in rows if not row["engine"].startswith("Replicated")}


def predates_plain_tables(snapshot: Snapshot) -> bool:
    """Whether it is from a release that left out non-replicated tables, and with them the times of parts."""
    parts = (row for report in snapshot.servers for row in report.rows.get("parts", ()))
    first = next(parts, None)
    return first is not None and not first["modification_time"]
