"""What a running server lacks, as after the loss of its volume, and the steps that give it back.

All old registrations are dropped before a replicated table is created. An interrupted rebuild therefore leaves either
a server without replicated tables or tables without a registration, and the next check continues it.

A table takes inserts as soon as it exists, and its views can only be created after it, so the inserts must pause.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import NamedTuple

from clickhouse_sim.access.redaction import HIDDEN
from clickhouse_sim.inspector.diagnosis.findings import Disaster, Finding, Severity
from clickhouse_sim.inspector.diagnosis.recovery.pauses import while_paused
from clickhouse_sim.inspector.diagnosis.remedies.advice import Advice
from clickhouse_sim.inspector.diagnosis.remedies.remedy_values import dropping_replica, has_log_gap, is_recent_release
from clickhouse_sim.inspector.diagnosis.remedies.steps import Step, Type
from clickhouse_sim.inspector.diagnosis.remedies.templates import advice
from clickhouse_sim.inspector.model.copies import is_inner, predates_plain_tables
from clickhouse_sim.inspector.model.database_servers import replicated_databases
from clickhouse_sim.inspector.model.ddl import Database, DatabaseReplica
from clickhouse_sim.inspector.model.definitions import replication
from clickhouse_sim.inspector.model.hosts import Layout, macros, responding, table_names
from clickhouse_sim.inspector.model.shards import all_send_queues
from clickhouse_sim.inspector.model.table import Replica, Table
from clickhouse_sim.inspector.model.views import MissingView, Views
from clickhouse_sim.inspector.sources.discovery import TableName, sql_name
from clickhouse_sim.inspector.sources.snapshot import Node, Row, ServerReport, Snapshot, Structure
from clickhouse_sim.inspector.sources.targets import definitions_of
from clickhouse_sim.inspector.syntax import arguments, clauses, engine_of, leading_name, storage_clauses
from replica.protocol.plurals import listed
from replica.protocol.quoting import backquote_if_needed, string_literal

VIEW_MISSING = "view-missing"

_MOST_VIEWS = 3  # in the evidence; the others are among the symptoms


class MissingTable(NamedTuple):
    """`replica` is the server's registration, if it is still there."""

    table: Table
    name: TableName
    replica: Replica | None

    @property
    def peers(self) -> list[Replica]:
        """The other replicas that have the table, the working ones first."""
        others = (other for other in self.table.replicas if other is not self.replica and not has_lost_table(other))
        return sorted(others, key=lambda other: (not other.is_working, not other.server))


class MissingDatabase(NamedTuple):
    """`peer` is an active replica, if possible of the same shard. `name` and `engine` are as on its `member`."""

    database: Database
    name: str
    engine: str
    replica: DatabaseReplica | None
    peer: DatabaseReplica
    member: ServerReport


@dataclass
class Rebuild:
    """`name` is the server's replica name. `views` are those that it lacks although it has their source."""

    snapshot: Snapshot
    report: ServerReport
    name: str
    tables: list[MissingTable] = field(default_factory=list)
    databases: list[MissingDatabase] = field(default_factory=list)
    views: dict[TableName, MissingView] = field(default_factory=dict)
    distributed: list[Row] = field(default_factory=list)
    server_names: dict[str, str] = field(default_factory=dict)  # by report; without one, steps use replica names
    # The Replicated databases that it has created again and fails to recover, each with its path and replica name
    recovering: dict[str, tuple[str, str]] = field(default_factory=dict)

    @property
    def rejoining(self) -> set[str]:
        """The databases that create their tables themselves, once the old replicas of those are dropped."""
        return {missing.name for missing in self.databases}.union(self.recovering)

    @property
    def kind(self) -> str:
        """The key of the remedy. Without system.detached_tables, a lost disk looks like a detached table."""
        if not any(missing.replica for missing in self.tables) and not any(each.replica for each in self.databases):
            has_only_views = self.views and not self.databases and all(map(self._is_of_view, self.tables))
            return VIEW_MISSING if has_only_views else "table-missing"
        has_proof = any(missing.replica and missing.replica.absence for missing in self.tables)
        is_certain = "detached_tables" in self.report.rows or self.databases or has_proof
        return "table-definition-missing" if is_certain else "table-detached"

    def _is_of_view(self, missing: MissingTable) -> bool:
        return is_inner(missing.name) and any(view.target == missing.name for view in self.views.values())

    @cached_property
    def _schema(self) -> Views:
        """A peer is another replica of the shard, or of what is missing."""
        known = {peer.server.server for missing in self.tables for peer in missing.peers if peer.server}
        known |= {missing.member.name for missing in self.databases}
        layout = Layout(self.snapshot)
        others = [other for other in responding(self.snapshot) if other is not self.report]
        peers = [other for other in others if layout.are_replicas(self.report, other)]
        peers = peers or [other for other in others if other.name in known]
        holders = [other for other in others if not definitions_of(other).keys().isdisjoint(self.views)]
        return Views(self.report, peers or holders)

    def _owner(self, missing: MissingTable) -> TableName | None:
        """Return the view of an inner table. Its name has the view's UUID, which can differ on every server."""
        names = (missing.name, *(peer.table_name for peer in missing.peers))
        return next((view for name in names if name and is_inner(name) and (view := self._schema.owner(name))), None)

    @cached_property
    def _new(self) -> list[TableName]:
        """The tables and views that the server gets, each after those that it needs."""
        schema, tables = self._schema, [missing.name for missing in self.tables]
        owners = filter(None, map(self._owner, self.tables))
        delivered = (name for name in schema.theirs if name[0] in self.rejoining and name not in schema.own)
        return schema.downstream([*tables, *owners, *delivered, *self.views])

    @cached_property
    def _followers(self) -> list[TableName]:
        """The views, and the targets that are not among `tables`. A Replicated database creates its own."""
        tables = {missing.name for missing in self.tables}
        names = (name for name in self._new if name not in tables and not is_inner(name))
        return [
            name
            for name in names
            if name[0] not in self.rejoining and not in_replicated_database(self.snapshot, name)
        ]

    def advice(self) -> Advice:
        registered = [(missing, missing.replica) for missing in self.tables if missing.replica]
        has_gap = any(has_log_gap(missing.table, replica) for missing, replica in registered)
        name = self._first_table().name if self.tables else None
        found = advice(self.kind, name, "", self._host, has_whole_log=not has_gap or None, **self.values())
        if self.kind == "table-detached" and found.first.plan:
            return found.with_steps(self._attach(missing) for missing, _ in registered)
        return found

    def values(self) -> dict[str, object]:
        steps = [*self._preparations(), *self._drops(), *self._creations()]
        if self.tables or self.databases:
            steps.append(Step(Type.WAIT, self._host))
        values: dict[str, object] = {
            "rebuild" if self._is_safe() else "rebuild_if_gone": self._while_paused(steps),
            "probe": self._probe(),
        }
        if "detached_tables" not in self.report.rows:
            names = [missing.name for missing in self.tables] or list(self.views)
            values["attach"] = [Step(Type.ATTACH_TABLE, self._host, name) for name in names] or None
        return values

    def _while_paused(self, steps: list[Step]) -> list[Step]:
        """Keep rows out of each new table until it has its views."""
        schema = self._schema
        exposed = [name for name in self._new if schema.lacking(name)]
        for view in self.views:  # it passes its inserts on to a target that is already there
            if (target := schema.target(view)) and schema.lacking(target):
                exposed.append(self.views[view].source)
        if not exposed:
            return steps
        names = listed(dict.fromkeys(map(sql_name, exposed)))
        text = f" that can reach {names} on {self._host}, also through Distributed, Buffer or Kafka tables"
        queues = (queue for queue in all_send_queues(self.snapshot) if queue.target in exposed)
        return while_paused(Step(Type.PAUSE_INSERTS, self._host, text=text), queues, steps)

    def _is_safe(self) -> bool:
        """A replica is dropped only if another one works, and its server has no replicated table at all."""
        if self.kind != "table-definition-missing":
            return self.kind != "table-detached"
        has_sources = all(any(peer.is_working for peer in missing.peers) for missing in self.tables)
        databases = {row["database"] for row in self.report.rows["replicas"]} | replicated_databases(self.report)
        is_empty = databases <= self.recovering.keys()
        return is_empty and has_sources

    def _probe(self) -> str:
        """Return a statement that fails only if the server has lost the definition."""
        if self.databases:
            return f"ATTACH DATABASE {backquote_if_needed(self.databases[0].name)}"
        name = self._first_table().name if self.tables else next(iter(self.views), None)
        return f"SHOW CREATE TABLE {sql_name(name)}" if name else ""

    def _first_table(self) -> MissingTable:
        return next((missing for missing in self.tables if missing.replica), self.tables[0])

    def _attach(self, missing: MissingTable) -> Step:
        return Step(Type.ATTACH_TABLE, self._host, missing.name)

    @property
    def _host(self) -> str:
        return self.server_names.get(self.report.name, self.name)

    def _on(self, peer: Replica) -> str:
        return self.server_names.get(peer.server.server, peer.name) if peer.server else peer.name

    def _drops(self) -> Iterator[Step]:
        for missing in self.databases:
            if missing.replica:
                host = self.server_names.get(missing.member.name, missing.peer.host)
                yield Step(Type.DROP_DATABASE_REPLICA, host, (missing.name, ""), missing.replica.name)
        databases = {missing.name for missing in self.databases}
        yield from dict.fromkeys(
            self._drop(each, each.replica, each.name[0] in databases) for each in self.tables if each.replica
        )

    def _drop(self, missing: MissingTable, replica: Replica, is_whole_database: bool) -> Step:
        peer = next((peer for peer in missing.peers if peer.is_working), None)
        if not peer and is_recent_release(replica):
            return Step(Type.DROP_REPLICA_AT_PATH, self._host, name=replica.name, path=missing.table.path)
        database, table = (peer and peer.table_name) or missing.name
        return dropping_replica(replica, self._on(peer or replica), (database, "" if is_whole_database else table))

    @property
    def _tables_to_create(self) -> list[MissingTable]:
        return [missing for missing in self.tables if missing.name[0] not in self.rejoining]

    def _preparations(self) -> Iterator[Step]:
        """Create the non-replicated databases and the Distributed tables.

        No finding shows that a Distributed table is missing, and a drop can already end this one: it lets a
        Replicated database recover.
        """
        names = [*(each.name for each in self._tables_to_create), *self._followers, *map(name_in, self.distributed)]
        for database in sorted({name[0] for name in names} - {"default"}):
            yield Step(Type.CREATE_DATABASE, self._host, (database, ""))
        yield from (self._copy(name_in(row), row["create_table_query"]) for row in self.distributed)

    def _creations(self) -> Iterator[Step]:
        schema, tables = self._schema, self._tables_to_create
        inner = {view: missing for missing in tables if (view := self._owner(missing))}
        yield from (self._create_table(missing) for missing in tables if missing not in inner.values())
        yield from map(self._create_database, self.databases)
        if any(name[0] in self.rejoining and schema.lacking(name) for name in self._new):
            # Its tables and views appear one by one, after the statement has returned.
            yield from (Step(Type.SYNC_DATABASE, self._host, (name, "")) for name in sorted(self.rejoining))
        for name in self._followers:
            if name in inner:
                yield self._create_table(inner[name], schema.theirs[name])
            elif name not in map(name_in, self.distributed):
                yield self._create_follower(name)

    def _create_follower(self, name: TableName) -> Step:
        """A replicated table needs the steps for its own znodes, which a check of another table does not read."""
        if name in table_names(self.report, "detached_tables"):
            return Step(Type.ATTACH_TABLE, self._host, name)
        row = self._schema.theirs.get(name)
        query = row["create_table_query"] if row else ""
        if engine_of(query)[0].startswith("Replicated") and self._schema.target(name) not in self._schema.own:
            text = "with the steps that `chsim check` prints without a table name."
            return Step(Type.CREATE_BY_HAND, self._host, name, text=text)
        return self._copy(name, query)

    def _copy(self, name: TableName, query: str, hint: str = "") -> Step:
        for noun in ("TABLE", "MATERIALIZED VIEW"):
            if query.startswith(f"CREATE {noun} ") and HIDDEN not in query:
                _, rest = leading_name(query.removeprefix(f"CREATE {noun} "))
                return Step(Type.CREATE_TABLE, self._host, name, noun, f" {rest}")
        reason = "has strings that this report hides" if query else "was not read"
        text = f"with the result of SHOW CREATE TABLE on another server{hint}. Its definition {reason}."
        return Step(Type.CREATE_BY_HAND, self._host, name, text=text)

    def _create_table(self, missing: MissingTable, view: Row | None = None) -> Step:
        """A path with {uuid} is written out, because the new table gets another UUID."""
        if missing.name in table_names(self.report, "detached_tables"):
            return self._attach(missing)
        path, name = map(string_literal, (missing.table.path, missing.replica.name if missing.replica else self.name))
        definitions = (peer.server.definition for peer in missing.peers if peer.server and peer.server.definition)
        row, query = view or next(definitions, None), ""
        if row and (given := replication(row["create_table_query"])):
            has_own_path = "{" in given[0] and "{uuid}" not in given[0]
            own = given[0] if has_own_path else path, given[1] if "{" in given[1] else name
            engine = storage_clauses(row["create_table_query"])["ENGINE ="]
            query = row["create_table_query"].replace(engine, engine.replace(", ".join(given), ", ".join(own), 1), 1)
        hint = f", but with the path {path} and the replica name {name}"
        return self._copy(name_in(view) if view else missing.name, query, hint)

    def _create_database(self, missing: MissingDatabase) -> Step:
        shard = macros(self.report).get("shard", missing.peer.name.partition("|")[0])
        names = missing.replica.name.split("|", 1) if missing.replica else [shard, self.name]
        given = [*arguments(missing.engine)[1:], "", ""]
        own = (text if "{" in text else string_literal(name) for text, name in zip(given, names, strict=False))
        engine = f"Replicated({string_literal(missing.database.path)}, {', '.join(own)})"
        if (settings := clauses(missing.engine, "SETTINGS").get("SETTINGS")) and HIDDEN not in settings:
            engine += f" SETTINGS {settings}"
        return Step(Type.JOIN_DATABASE, self._host, (missing.name, ""), text=engine)

    def of_database(self, missing: MissingDatabase) -> Rebuild:
        """Return the part of this rebuild that concerns one database, with the names that its findings use."""
        tables = [table for table in self.tables if table.name[0] == missing.name]
        hosts = {other.member.name: other.host for other in missing.database.replicas if other.member}
        return Rebuild(self.snapshot, self.report, self.name, tables, [missing], server_names=hosts)

    def findings(self) -> Iterator[Finding]:
        """Report what is missing and no longer registered. The rest has findings as an inactive replica."""

        def finding(what: str, table: str, path: str, part: Rebuild) -> Finding:
            evidence = f"{self._host} does not have {what}, although another replica of its shard does."
            return Finding(Severity.WARNING, "table-missing", table, path, self.name, evidence, part.advice())

        alone = Rebuild(self.snapshot, self.report, self.name)
        for database in (missing for missing in self.databases if not missing.replica):
            yield finding(f"the database {database.name}", "", database.database.path, self.of_database(database))
        for missing in self.tables:
            is_reported = self._is_of_view(missing) or any(missing.name[0] == each.name for each in self.databases)
            if not (missing.replica or is_reported):
                name = ".".join(missing.name)
                yield finding(
                    f"the replicated table {name}", name, missing.table.path, replace(alone, tables=[missing])
                )
        for view in self.views.values():
            part = replace(alone, views={view.name: view})
            part.tables = list(filter(part._is_of_view, self.tables))
            name = ".".join(view.name)
            yield Finding(
                Severity.WARNING, VIEW_MISSING, name, "", self.name, bypass(view, self._host), part.advice()
            )

    def disaster(self) -> Disaster:
        """Return one finding for all that the server lacks. It is filed under its first table or database."""
        # The databases whose recovery waits for one of the missing tables.
        blocked = sorted(self.recovering.keys() & {missing.name[0] for missing in self.tables})
        table = path = ""
        if self.kind == VIEW_MISSING:
            table = ".".join(next(iter(self.views)))
        elif self.tables:
            table, path = ".".join(self._first_table().name), self._first_table().table.path
        elif self.databases:
            path = self.databases[0].database.path
        severity = Severity.WARNING if self.kind in ("table-missing", VIEW_MISSING) else Severity.ERROR
        found = Finding(severity, self.kind, table, path, self.name, self._evidence(blocked), self.advice())
        return Disaster(found, self._places(blocked))

    def _evidence(self, blocked: list[str]) -> str:
        bypasses = [bypass(view, self._host) for view in self.views.values()]
        if self.kind == VIEW_MISSING:
            return " ".join(bypasses[:_MOST_VIEWS])
        names = [f"the database {missing.name}" for missing in self.databases]
        names += (".".join(missing.name) for missing in self.tables)
        names += (".".join(view) for view in self._followers)
        evidence = f"The server of {self.name} responds, but does not have {listed(names)}."
        if self.kind == "table-missing":
            evidence += " Another replica of its shard does."
        if self.kind == "table-missing" and "tables" not in self.report.rows and predates_plain_tables(self.snapshot):
            evidence += (
                " This snapshot leaves out non-replicated tables. If the server has one of that name, a conversion "
                "is unfinished and CREATE does nothing: check the live cluster again for steps that keep its rows."
            )
        elif not self.report.rows["replicas"]:
            evidence += " It has no replicated table, as after the loss of its volume."
        if blocked:
            evidence += f" The recovery of {listed(blocked)} cannot create tables whose old replicas are registered."
        return " ".join([evidence, *bypasses[:_MOST_VIEWS]])

    def _places(self, blocked: list[str]) -> set[tuple[str, str]]:
        """Return the path and name of each replica whose other findings this one can explain."""
        places = {("", self.name), *(self.recovering[name] for name in blocked)}
        for table in self.tables:
            places.add((table.table.path, table.replica.name if table.replica else self.name))
        for database in self.databases:
            places.add((database.database.path, database.replica.name if database.replica else self.name))
        return places


def bypass(view: MissingView, host: str) -> str:
    """Return the evidence for a view that the server `host` lacks."""
    target = ".".join(view.target) if view.target and not is_inner(view.target) else "its inner table"
    return (
        f"{host} does not have the materialized view {'.'.join(view.name)}, although another replica of its shard "
        f"does. So {target} lacks the rows of any insert into {'.'.join(view.source)} on {host}."
    )


def name_in(row: Row) -> TableName:
    return row["database"], row["name"]


def has_lost_table(replica: Replica) -> bool:
    """Whether its server responds without the table, and does not list it as detached or dropped."""
    if replica.report is None or replica.is_active:
        return False
    if replica.absence:
        return replica.absence.kind == "table-definition-missing"
    return "detached_tables" not in replica.report.rows


def in_replicated_database(snapshot: Snapshot, name: TableName) -> bool:
    """The znodes have a database's name even if no server that has it responds."""
    paths = (f"{path}/first_replica_database_name" for path in snapshot.paths(Structure.DATABASE))
    is_registered = any(snapshot.nodes.get(path, Node()).text == name[0] for path in paths)
    return is_registered or any(name[0] in replicated_databases(report) for report in snapshot.servers)


def rebuild_values(table: Table, replica: Replica) -> dict[str, object]:
    """Return the values of the remedy for one table that a running server does not have."""
    if not (replica.report and replica.table_name and has_lost_table(replica)):
        return {}
    missing = MissingTable(table, replica.table_name, replica)
    if in_replicated_database(table.snapshot, missing.name):
        has_database = missing.name[0] in replicated_databases(replica.report)
        state = "has_replicated_database" if has_database else "is_in_replicated_database"
        return {"probe": f"SHOW CREATE TABLE {sql_name(missing.name)}", state: True, "database": missing.name[0]}
    return Rebuild(table.snapshot, replica.report, replica.name, [missing]).values()
