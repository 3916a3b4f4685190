"""Find the replicated tables, Replicated databases and materialized views that a running server lacks.

The server either still has a registration in ZooKeeper, or another replica of its shard has the table.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from clickhouse_sim.inspector.diagnosis.findings import Finding, Severity
from clickhouse_sim.inspector.diagnosis.recovery.rebuilds import (
    VIEW_MISSING,
    MissingDatabase,
    MissingTable,
    Rebuild,
    bypass,
    has_lost_table,
    in_replicated_database,
    name_in,
)
from clickhouse_sim.inspector.diagnosis.remedies.templates import advice
from clickhouse_sim.inspector.model.copies import is_inner, is_of_conversion, plain_tables
from clickhouse_sim.inspector.model.database_servers import replicated_databases
from clickhouse_sim.inspector.model.ddl import Database, DdlQueue
from clickhouse_sim.inspector.model.hosts import Layout, labels, replica_name, responding, table_names
from clickhouse_sim.inspector.model.table import Replica, ServerState, Table
from clickhouse_sim.inspector.model.views import MissingView, Views
from clickhouse_sim.inspector.sources.discovery import TableName
from clickhouse_sim.inspector.sources.snapshot import Node, ServerReport, Snapshot, is_path
from replica.protocol.plurals import listed


def rebuilds(
    snapshot: Snapshot,
    tables: list[Table],
    databases: list[Database],
    views: Sequence[MissingView],
    queues: Sequence[DdlQueue],
    stuck_after: float,
) -> list[Rebuild]:
    """Return one for each server that lacks something."""
    pending = _pending_names(queues)
    layout, reports, found = Layout(snapshot), responding(snapshot), []
    for report in reports:
        peers = {other.name: other for other in reports if layout.are_replicas(report, other)}
        search = _Search(snapshot, report, peers, pending, stuck_after)
        search.add_views([view for view in views if view.report is report and _can_create(view)])
        if not is_path(snapshot.scope):  # a path leaves out a database's tables, which must be rebuilt with it
            for database in databases:
                search.add_database(database)
        for table in tables:
            search.add_table(table)
        # While its old session lasts, the steps would cover only some of its tables.
        if not _has_old_session(report, tables):
            found.append(search.result())
    return [rebuild for rebuild in found if rebuild.tables or rebuild.databases or rebuild.views]


def _can_create(view: MissingView) -> bool:
    """Beside a rival, the target would get each insert twice. A Replicated database would create it everywhere."""
    return not view.rivals and view.name[0] not in replicated_databases(view.report)


def views_without_steps(snapshot: Snapshot, views: Sequence[MissingView]) -> Iterator[Finding]:
    """Report the missing views that no rebuild creates."""
    for view in (view for view in views if not _can_create(view)):
        host, rivals = labels(snapshot)[view.report.name], listed(map(".".join, view.rivals))
        remedy, evidence = "view-not-delivered", bypass(view, host)
        if rivals:
            remedy = "view-replaced"
            evidence += f" It may have them from {rivals}, which only {host} has, with another query."
        name, help_ = ".".join(view.name), advice(remedy, view.name, "", host, rivals=rivals)
        replica = replica_name(view.report)
        yield Finding(Severity.WARNING, VIEW_MISSING, name, "", replica, evidence, help_, cause=(remedy, name))


def _pending_names(queues: Sequence[DdlQueue]) -> set[str]:
    """Return the names of what an unfinished ON CLUSTER statement creates or drops."""
    unfinished = (task for queue in queues for task in queue.tasks if set(task.hosts) - task.finished.keys())
    return {task.target[2] for task in unfinished if task.target}


def _has_old_session(report: ServerReport, tables: list[Table]) -> bool:
    """Return whether a replica of the server is still active, although the server does not list its table."""
    return any(replica.is_active and replica.report is report for table in tables for replica in table.replicas)


class _Search:
    """`peers` are the other servers of the shard, and `pending` the names in unfinished ON CLUSTER statements."""

    def __init__(
        self,
        snapshot: Snapshot,
        report: ServerReport,
        peers: dict[str, ServerReport],
        pending: set[str],
        stuck_after: float,
    ) -> None:
        self._snapshot, self._report, self._peers = snapshot, report, peers
        self._pending, self._stuck_after = pending, stuck_after
        self._rebuild = Rebuild(snapshot, report, replica_name(report), server_names=labels(snapshot))
        self._views = Views(report, peers.values())
        self._listed = table_names(report, "replicas") | table_names(report, "dropped_tables")
        self._plain = plain_tables(report)
        self._paths = {row["zookeeper_path"].rstrip("/") for row in report.rows["replicas"]}

    def add_views(self, views: list[MissingView]) -> None:
        self._rebuild.views = {view.name: view for view in views}

    def add_database(self, database: Database) -> None:
        """Record the database if the server lacks it, and an active replica elsewhere has its definition."""
        report = self._report
        self._add_failing_recovery(database)
        lists_databases = "databases" in report.rows or "database_replicas" in report.rows
        if not lists_databases or database.definition_on(report):
            return
        active = [(peer, peer.member) for peer in database.replicas if peer.is_active and peer.member]
        if not active:
            return
        peer, member = min(active, key=lambda pair: pair[1].name not in self._peers)  # prefer the same shard
        row = database.definition_on(member)
        if row is None or row["name"] in replicated_databases(report):
            return
        name = row["name"]
        own = next((replica for replica in database.replicas if replica.member is report), None)
        is_missing = own.is_active is False if own else self._should_join(database, name, member)
        if is_missing:
            self._rebuild.databases.append(MissingDatabase(database, name, row["engine_full"], own, peer, member))

    def _add_failing_recovery(self, database: Database) -> None:
        """Record the database if the server has just joined it, and reports an error before its first entry."""
        for replica in database.replicas:
            server = replica.server
            if server and server.report is self._report and replica.log_ptr == 0 and server.error:
                self._rebuild.recovering[server.database] = database.path, replica.name

    def _should_join(self, database: Database, name: str, member: ServerReport) -> bool:
        """Return whether the server, which is not registered, should have the database that `member` has."""
        # A new replica would create a table that has lost its znodes again, and empty.
        is_writable = not any(table["is_readonly"] for table in member.rows["replicas"] if table["database"] == name)
        has_rows = any(part["database"] == name for part in member.rows.get("parts", ()))
        return member.name in self._peers and is_writable and self._is_due(database.path, name, has_rows)

    def add_table(self, table: Table) -> None:
        """Record the table if the server lacks it, or else the views that an interrupted rebuild has left out.

        Call it last, since a Replicated database brings its tables, and a view needs its target.
        """
        states = {replica.server.server: replica.server for replica in table.replicas if replica.server}
        peer = next((states[server] for server in self._peers if server in states), None)  # the first, as in Views
        own = next((replica for replica in table.replicas if replica.report is self._report), None)
        name = self._name_to_check(table, own, peer)
        if name is None:
            return
        state = states.get(self._report.name)
        if self._lacks(table, name, own):
            self._rebuild.tables.append(MissingTable(table, name, own))
            if own:
                self._rebuild.name = own.name
        elif state and state.definition and self._may_be_recreated(table, state):
            self._add_local_views(name)

    def _name_to_check(self, table: Table, own: Replica | None, peer: ServerState | None) -> TableName | None:
        """Return the name that the table should have on the server; None if it is unknown or not to be checked."""
        if own:
            name, replica = own.table_name, own.name
        elif peer:
            name, replica = peer.table_name, ""
        else:
            return None
        if not name or self._snapshot.is_unsettled(table.path, replica):
            return None
        if name in self._plain or is_of_conversion(name):  # see unshared_tables.py
            return None
        return name

    def _lacks(self, table: Table, name: TableName, own: Replica | None) -> bool:
        """Return whether the table has to be created on the server. `own` is its registration, if it has one."""
        is_in_database = in_replicated_database(self._snapshot, name)
        if own:
            is_rejoining = name[0] in self._rebuild.rejoining
            return has_lost_table(own) and (is_rejoining or not is_in_database)
        if is_in_database or self._has(table, name):
            return False
        if any(view.target == name for view in self._rebuild.views.values()):
            return True
        if is_inner(name) and (owner := self._views.owner(name)) and self._views.is_local(owner):
            return False
        has_rows = any(replica.registered for replica in table.replicas)
        return self._is_due(table.path, ".".join(name), has_rows)

    def _has(self, table: Table, name: TableName) -> bool:
        is_registered = any(replica.name == self._rebuild.name for replica in table.replicas)
        return is_registered or name in self._listed or table.path in self._paths

    def _may_be_recreated(self, table: Table, state: ServerState) -> bool:
        """Whether a replica was dropped, or this one joined when a peer already had rows."""
        own = table.node(f"replicas/{state.replica}").stat.czxid
        first = min(
            (table.node(f"block_numbers/{name}").stat.czxid for name in table.node("block_numbers").children),
            default=own,
        )
        return self._has_lost_a_replica(table.path) or first < own

    def _add_local_views(self, source: TableName) -> None:
        """A view into a non-replicated table can be meant for some replicas only, unless this one is new."""
        views = self._views
        for view in views.lacking(source):
            target = views.target(view)
            is_shared = target is not None and views.theirs.get(target, {}).get("engine", "").startswith("Replicated")
            is_delivered = ".".join(view) in self._pending or in_replicated_database(self._snapshot, view)
            if not (is_shared or is_delivered or views.rivals(view)):
                self._rebuild.views.setdefault(view, MissingView(self._report, view, source, target, False, []))

    def _is_due(self, path: str, name: str, has_rows: bool) -> bool:
        """Whether the server should have it by now. It may be created on one server after another."""
        age = self._snapshot.time - self._snapshot.nodes[path].stat.ctime / 1000
        is_in_use = has_rows or age >= self._stuck_after or self._has_lost_a_replica(path)
        return is_in_use and name not in self._pending

    def _has_lost_a_replica(self, path: str) -> bool:
        stat = self._snapshot.nodes.get(f"{path}/replicas", Node()).stat
        return stat.cversion > stat.num_children

    def result(self) -> Rebuild:
        rebuild, snapshot = self._rebuild, self._snapshot
        if rebuild.name not in map(replica_name, snapshot.servers):  # only the znodes have its name
            rebuild.server_names[self._report.name] = rebuild.name
        # After the loss of a volume, a Replicated database can have brought back its own tables already.
        if all(in_replicated_database(snapshot, name) for name in table_names(self._report, "replicas")):
            rows = (row for peer in self._peers.values() for row in peer.rows.get("tables", ()))
            found = {name_in(row): row for row in rows if row["engine"] == "Distributed"}
            rebuild.distributed = [row for name, row in found.items() if not in_replicated_database(snapshot, name)]
        return rebuild
