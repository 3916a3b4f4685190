"""Tables and Replicated databases that servers have and ZooKeeper does not, and the steps that restore them."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace

from clickhouse_sim.inspector.diagnosis.causes import reported_reason
from clickhouse_sim.inspector.diagnosis.findings import READ_ONLY_SHARD, Disaster, Finding, Severity
from clickhouse_sim.inspector.diagnosis.recovery.restore_plans import Restore, by_remedy, restore_values
from clickhouse_sim.inspector.diagnosis.recovery.rollbacks import find_rollback
from clickhouse_sim.inspector.diagnosis.recovery.without_znodes import reported_problems
from clickhouse_sim.inspector.diagnosis.recovery.wrong_macros import by_server, database_mismatches, table_mismatches
from clickhouse_sim.inspector.diagnosis.remedies.rule import Rule
from clickhouse_sim.inspector.diagnosis.remedies.steps import Step, Type
from clickhouse_sim.inspector.diagnosis.remedies.templates import advice
from clickhouse_sim.inspector.model.database_servers import may_replicate_ddl
from clickhouse_sim.inspector.model.ddl import Database, DatabaseReplica
from clickhouse_sim.inspector.model.hosts import responding
from clickhouse_sim.inspector.model.servers import selected_states
from clickhouse_sim.inspector.model.table import ServerState, Table
from clickhouse_sim.inspector.sources.discovery import is_below
from clickhouse_sim.inspector.sources.snapshot import Snapshot, Structure
from clickhouse_sim.inspector.sources.targets import database_path
from replica.protocol.plurals import listed
from replica.storage.parts.file_names import escape_for_file_name


def _unregistered_states(snapshot: Snapshot, tables: list[Table]) -> Iterator[ServerState]:
    matched = {
        (state.server, state.table_name) for table in tables for each in table.replicas if (state := each.server)
    }
    matched |= {(each.server, each.table) for each in table_mismatches(snapshot, tables) if each.table}
    for state in selected_states(snapshot):
        is_unsettled = snapshot.is_unsettled(state.status["zookeeper_path"], state.replica)
        if (state.server, state.table_name) not in matched and not is_unsettled and not _is_newer(snapshot, state):
            yield state


def _is_newer(snapshot: Snapshot, state: ServerState) -> bool:
    """Whether a Replicated database created the table after its znodes were read."""
    database, name = state.table_name
    report = next(report for report in snapshot.servers if report.name == state.server)
    for row in (row for row in report.rows.get("database_replicas", ()) if row["database"] == database):
        end = snapshot.nodes.get(f"{row['zookeeper_path']}/max_log_ptr")
        if end and end.text.isdecimal() and row["log_ptr"] > int(end.text):
            return snapshot.node(f"{row['zookeeper_path']}/metadata/{escape_for_file_name(name)}") is None
    return False


def _is_hidden(snapshot: Snapshot, tables: list[Table], path: str) -> bool:
    hidden = [*snapshot.unsearched, *(table.path for table in tables if table.node("replicas").gap)]
    return any(is_below(path, prefix) for prefix in hidden)


def table_restores(rule: Rule) -> dict[str, Restore]:
    """Return them by the path that servers report. One read-only replica shows that the others have no znodes too."""
    inventory = rule.inventory
    snapshot, tables = inventory.snapshot, list(inventory.tables.values())
    by_path: dict[str, list[ServerState]] = defaultdict(list)
    for state in _unregistered_states(snapshot, tables):
        by_path[state.status["zookeeper_path"]].append(state)
    # Such a replica is newer than the backup, and is restored with the others.
    outdated = {table.path for table in tables if table.path in by_path and find_rollback(table)}
    return {
        path: Restore(rule, inventory.path(path), list(map(inventory.of, states)))
        for path, states in by_path.items()
        if path and any(state.status["is_readonly"] for state in states) and not _is_hidden(snapshot, tables, path)
        if path not in outdated
    }


def unregistered(rule: Rule) -> Iterator[Finding]:
    """Report the tables of servers that have no znodes here.

    A server can stay writable for a while after its znodes are deleted. From here, that looks the same as a table
    in another ZooKeeper, or one that was created after the znodes were read.
    """
    snapshot, tables = rule.inventory.snapshot, list(rule.inventory.tables.values())
    yield from (mismatch.finding() for mismatch in table_mismatches(snapshot, tables))
    plans = {path: restore_values([restore]) for path, restore in table_restores(rule).items()}
    for state in _unregistered_states(snapshot, tables):
        name, path, replica = state.table_name, state.status["zookeeper_path"], state.replica
        host, absent = rule.inventory.labels[state.server], f"{path}/replicas/{replica} was not found"
        if state.status["is_readonly"] and not path:
            severity, kind, replica = Severity.ERROR, "table-not-loaded", host
            evidence = f"The table is read-only on {host}.{reported_reason(state)}"
        elif _is_hidden(snapshot, tables, path):
            yield from reported_problems(state, host)
            continue
        elif state.status["is_readonly"]:
            severity, kind = Severity.ERROR, "znodes-missing"
            evidence = f"The table is read-only on {host}, and {absent}."
        else:
            severity, kind = Severity.UNKNOWN, "replica-not-found"
            evidence = f"{host} has the table {'.'.join(name)}, but {absent}."
        is_ddl_replicated = may_replicate_ddl(snapshot, name[0])
        help_ = advice(kind, name, path, replica, replicates_ddl=is_ddl_replicated, **plans.get(path, {}))
        yield Finding(severity, kind, ".".join(name), path, replica, evidence, help_)


def database_steps(
    databases: Sequence[Database], name_of: Callable[[DatabaseReplica], str]
) -> tuple[list[Step], list[dict[str, object]]]:
    """Return the steps that restore the dropped replicas, and choices where the first would decide the tables."""

    plan: list[Step] = []
    choices: list[dict[str, object]] = []
    for database in databases:
        versions: dict[frozenset[tuple[str, str]], DatabaseReplica] = {}
        for replica in database.dropped:
            versions.setdefault(_definitions(replica), replica)
        unknown = database.unknown_tables
        if database.replicas and not unknown:
            plan += _restoring(database.dropped, name_of)
        elif not database.replicas and len(versions) == 1:
            plan += _restoring_from(database, database.dropped[0], name_of)
        else:
            differing = {name for one in versions for other in versions for name, _ in one ^ other}
            options = {name_of(first): _restoring_from(database, first, name_of) for first in versions.values()}
            if database.replicas:
                differing.update(unknown)
                options[name_of(database.replicas[0])] = _restoring(database.dropped, name_of)
            names = listed(sorted(differing))
            choices += ({"first": first, "differing": names, "choice": steps} for first, steps in options.items())
    return plan, choices


def _restoring(replicas: Sequence[DatabaseReplica], name_of: Callable[[DatabaseReplica], str]) -> list[Step]:
    names = ((name_of(replica), replica.server.database) for replica in replicas if replica.server)
    return [Step(Type.RESTORE_DATABASE, host, (name, "")) for host, name in names]


def _restoring_from(
    database: Database, first: DatabaseReplica, name_of: Callable[[DatabaseReplica], str]
) -> list[Step]:
    """Return the steps with which `first` decides the tables. Znodes that exist would decide instead."""
    steps = [Step(Type.DELETE_ZNODES, path=database.path)] if database.unknown_tables else []
    steps += _restoring([first], name_of)
    for replica in database.replicas:  # it notices at its start that it has lost its znodes
        steps += [Step(Type.STOP_SERVER, name_of(replica)), Step(Type.START_SERVER, name_of(replica))]
    return steps + _restoring(
        [other for other in database.dropped if other is not first] + database.replicas, name_of
    )


def _definitions(replica: DatabaseReplica) -> frozenset[tuple[str, str]]:
    """A server may have another name for the database."""
    rows = replica.server.rows("tables") if replica.server else ()
    return frozenset((row["name"], row["uuid"] + row["create_table_query"].partition(" (")[2]) for row in rows)


def unrestorable_databases(snapshot: Snapshot) -> Iterator[Finding]:
    """Report lost databases on releases before 25.8, which lack system.database_replicas and cannot restore one."""
    if snapshot.scope or snapshot.unsearched or snapshot.is_partial:
        return
    servers: dict[str, list[str]] = defaultdict(list)
    for report in (report for report in responding(snapshot) if "database_replicas" not in report.rows):
        for row in report.rows.get("databases", ()):
            if (path := database_path(row)).startswith("/") and "{" not in path:
                servers[path.rstrip("/")].append(report.name)
    for path, names in servers.items():
        if not any(known.endswith(path) or path.endswith(known) for known in snapshot.paths(Structure.DATABASE)):
            kind, evidence = "database-znodes-missing", f"{path} was not found, although {listed(names)} use it."
            yield Finding(Severity.ERROR, kind, "", path, "", evidence, advice(kind, path=path))


def lost_znodes(rule: Rule, restores: Sequence[Restore], databases: list[Database]) -> Iterator[Disaster]:
    """Yield one finding for all that can be restored, and one for each shard that needs a decision.

    Tables go first, or a database may create them empty.
    """
    yield from by_server(database_mismatches(databases))
    databases = [database for database in databases if database.dropped]

    def host_of(replica: DatabaseReplica) -> str:
        return rule.inventory.labels[replica.member.name] if replica.member else replica.host

    rejoins, choices = database_steps(databases, host_of)
    places = {(database.path, each.name): host_of(each) for database in databases for each in database.dropped}
    if databases and not restores:
        kind, path, replica = "database-replica-dropped", databases[0].path, databases[0].dropped[0].name
        evidence = _lost_evidence([], databases, places)
        help_ = advice(kind, restore=rejoins or None, choices=choices)
        yield Disaster(Finding(Severity.ERROR, kind, "", path, replica, evidence, help_), {*places, READ_ONLY_SHARD})
    for group in by_remedy(restores):
        places |= {(each.path, each.replica_name): each.label for restore in group for each in restore.outside}
        values, first = restore_values(group), max(group[0].outside, key=lambda holding: holding.rows)
        help_ = advice("znodes-missing", first.name, first.path, first.label, **values)
        if all(restore.is_read and restore.first_choice for restore in restores):
            help_ = replace(help_, first=replace(help_.first, plan=help_.first.plan + tuple(rejoins)))
        name, evidence = ".".join(first.name), _lost_evidence(group, databases, places)
        head = Finding(Severity.ERROR, "znodes-missing", name, first.path, first.replica_name, evidence, help_)
        yield Disaster(head, {*places, READ_ONLY_SHARD})
        places, databases = {}, []


def _lost_evidence(restores: Sequence[Restore], databases: list[Database], places: dict[tuple[str, str], str]) -> str:
    """Name what has lost its znodes, how the copies of the first tables compare, and what a restore would move."""
    lost = list(dict.fromkeys(".".join(restore.outside[0].name) for restore in restores))
    lost += (f"the database {database.name}" for database in databases)
    comparisons = list(filter(None, (restore.comparison() for restore in restores)))
    servers = sorted(set(places.values()))
    is_everywhere = all(len(restore.outside) == len(servers) for restore in restores)
    where = listed(servers) if is_everywhere else f"one or more of {listed(servers)}"
    sentences = [f"There are no znodes for {listed(lost)} on {where}.", *comparisons[:3]]
    for database in databases:
        if unknown := listed(database.unknown_tables):
            sentences.append(
                f"{database.path} exists, but its metadata lacks {unknown}, which SYSTEM RESTORE DATABASE REPLICA "
                "would move out of the database."
            )
    return " ".join(sentences)
