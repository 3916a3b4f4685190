"""What was seen, or may exist, but was not checked.

`gaps` are what the check should have covered and could not, so they are findings. `unchecked` is what it does not
cover by design, by the user's selection, or because the release has no such thing.

Each check of a working replica begins as not checked. It leaves that state only if its input was read, or if the
source has no such input. Whatever is left is a gap, whether or not its reason is known.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import replace
from enum import StrEnum

from clickhouse_sim.inspector.diagnosis.findings import Finding, Severity, finding
from clickhouse_sim.inspector.diagnosis.remedies.templates import advice
from clickhouse_sim.inspector.model.failed_loads import LOAD_FAILED, failed_loads
from clickhouse_sim.inspector.model.hosts import labels
from clickhouse_sim.inspector.model.shards import send_queues
from clickhouse_sim.inspector.model.table import ServerState, Table
from clickhouse_sim.inspector.sources.discovery import TableName, is_below, is_named
from clickhouse_sim.inspector.sources.snapshot import Row, ServerReport, Snapshot, Structure, name_of
from replica.protocol.plurals import listed

_NAMES = {
    Structure.DDL_QUEUE: "the DDL queue",
    Structure.DATABASE: "Replicated databases",
    Structure.SHARED_MERGE_TREE: "SharedMergeTree tables",
    Structure.OBJECT_QUEUE: "object storage queues",
    Structure.KEEPER_MAP: "KeeperMap tables",
    Structure.OTHER: "other znodes",
}


class _Check(StrEnum):
    """A check of a replica that needs more than the znodes. The value is the system table that it reads."""

    DISK = "parts"
    COLUMN_TYPES = "parts_columns"
    DETACHED = "detached_parts"


def gaps(snapshot: Snapshot, tables: list[Table]) -> Iterator[Finding]:
    """Report the tables whose state the source should have shown and did not."""

    def unknown(kind: str, path: str, evidence: str) -> Finding:
        return Finding(Severity.UNKNOWN, kind, "", path, "", evidence, advice(kind))

    for server in snapshot.servers:
        for name, reason in server.unread.items():
            if name != "metrics":  # they only refine the reason for a wait
                evidence = f"Cannot read system.{name} on {labels(snapshot)[server.name]}: {reason.rstrip('.')}."
                cause = ("disk-broken", "") if name == "disks" else None  # see `free_space`
                yield replace(unknown("system-table-unreadable", "", evidence), cause=cause)
    scope = snapshot.scope or "/"
    for path in snapshot.paths(Structure.SHARED_MERGE_TREE):
        if is_below(path, scope) or is_named([("", name_of(path))], scope.rpartition(".")[2]):
            yield unknown("table-not-checked", path, f"{path} is a SharedMergeTree table, which cannot be checked.")
    yield from _unlisted(tables)
    yield from _not_loaded(snapshot, tables)
    yield from _busy(snapshot, tables)
    reports = {report.name: report for report in snapshot.servers}
    for table in tables:
        yield from _incomplete(table, reports)
    if snapshot.is_from_sql and not any(server.error for server in snapshot.servers):
        for replica, names in _without_server(snapshot, tables).items():
            evidence = (
                f"{replica} is an active replica of {listed(names)}, but is on none of the servers that were read."
            )
            yield Finding(Severity.UNKNOWN, "server-not-read", "", "", replica, evidence, advice("server-not-read"))


def _not_loaded(snapshot: Snapshot, tables: list[Table]) -> Iterator[Finding]:
    """Report the failed tables that no replica stands for. One that is not selected only hides the others."""
    for load in failed_loads(snapshot, tables):
        if load.place is None:
            is_selected = not snapshot.scope or is_named([load.name], snapshot.scope)
            severity = Severity.ERROR if is_selected else Severity.UNKNOWN
            help_ = advice(LOAD_FAILED, load.name, replica=load.server)
            yield Finding(severity, LOAD_FAILED, ".".join(load.name), "", load.server, load.evidence, help_)


def busy(evidence: str, table: str = "", path: str = "") -> Finding:
    """Return the finding for a comparison that changes have left without an answer."""
    return Finding(Severity.UNKNOWN, "table-busy", table, path, "", evidence, advice("table-busy"))


def _busy(snapshot: Snapshot, tables: list[Table]) -> Iterator[Finding]:
    names = {table.path: table.name for table in tables}
    for path in sorted(snapshot.busy_tables):
        evidence = (
            f"A replica at {path} was created, dropped, restarted or altered during the read, "
            "so the replicas could not be compared."
        )
        yield busy(evidence, names.get(path, ""), path)


def _incomplete(table: Table, reports: dict[str, ServerReport]) -> Iterator[Finding]:
    """Report the checks that are left. A replica that does not work or has no server has a finding or a note."""
    replicas: dict[_Check, list[str]] = defaultdict(list)
    for replica in table.replicas:
        if replica.is_working and replica.server:
            for check in _not_checked(replica.server, reports[replica.server.server]):
                replicas[check].append(replica.name)
    for check, names in replicas.items():
        if check is _Check.COLUMN_TYPES:
            evidence = f"The column types in the parts on {listed(names)} were not read."
            yield finding(Severity.UNKNOWN, "table-too-large", table, "", evidence)
        else:
            evidence = f"Cannot decode the rows of system.{check} on {listed(names)}."
            yield finding(Severity.UNKNOWN, "unreadable", table, "", evidence)


def _not_checked(state: ServerState, report: ServerReport) -> list[_Check]:
    """Return the checks that lack their input. A system table that the report lacks is named once for the server."""
    covered = set()
    if state.parts is not None:
        covered.add(_Check.DISK)
    # A table that was asked for and has no types was emptied between the two queries.
    was_asked = report.too_large is not None and state.table_name[1] not in report.too_large
    if state.column_types or was_asked or not any(row["rows"] for row in state.active_parts.values()):
        covered.add(_Check.COLUMN_TYPES)
    if state.detached is not None:
        covered.add(_Check.DETACHED)
    return [check for check in _Check if check not in covered and check in report.rows]


def _without_server(snapshot: Snapshot, tables: list[Table]) -> dict[str, list[str]]:
    """Return the tables of each active replica whose server was not read."""
    found = defaultdict(list)
    for table in tables:
        for replica in table.replicas:
            if replica.is_active and not (replica.server or replica.report or snapshot.is_unsettled(table.path)):
                found[replica.name].append(table.name)
    return found


def _unlisted(tables: list[Table]) -> Iterator[Finding]:
    """Report active replicas that their server does not list. It shows a user only the tables granted to it."""
    for table in tables:
        for replica in table.replicas:
            if replica.is_active and replica.report and "" not in table.changed(replica):
                evidence = f"{replica.name} is active, but system.replicas on its server does not list the table."
                yield finding(Severity.UNKNOWN, "table-not-listed", table, replica.name, evidence)


def unchecked(snapshot: Snapshot) -> list[str]:
    """Return one phrase for each kind of thing that was not checked, such as "the send queues of r2"."""
    return [
        *_skipped_structures(snapshot),
        *_unrecorded_structures(snapshot),
        *(f"{path}, which was created during the check" for path in snapshot.newer),
        *_unread_servers(snapshot),
        *_unread_system_tables(snapshot),
        *_skipped_send_queues(snapshot),
        *_outside_scope(snapshot),
    ]


def _skipped_structures(snapshot: Snapshot) -> Iterator[str]:
    """Name the subtrees that were seen, but are not selected or have no checks."""
    checked = set(snapshot.ddl_logs)
    for structure, name in _NAMES.items():
        if paths := [path for path in snapshot.paths(structure) if path not in checked]:
            yield f"{name} at {listed(paths, 2)}"


def _unrecorded_structures(snapshot: Snapshot) -> Iterator[str]:
    """Name what a partial file may have omitted without a trace."""
    if not snapshot.is_partial:
        return
    unseen = _unseen_ddl_logs(snapshot)
    if not snapshot.paths(Structure.ZERO_COPY) and any(_uses_zero_copy(snapshot, path) for path in snapshot.tables):
        unseen.append("zero-copy locks")
    if unseen:
        yield f"{listed(unseen)}, which the file does not record"


def _unread_servers(snapshot: Snapshot) -> Iterator[str]:
    """Name the servers that may exist besides the one through which the znodes were read."""
    if snapshot.is_from_sql and len(snapshot.servers) == 1:
        yield "any other server, because no cluster in system.clusters leads to one"


def _unread_system_tables(snapshot: Snapshot) -> Iterator[str]:
    """Name the checks for which servers gave no rows. If a query has failed, `gaps` reports that too."""
    if servers := _servers_without(snapshot, "distribution_queue"):
        yield f"the send queues of {listed(servers)}"
    if servers := _servers_without(snapshot, "parts"):
        yield f"the parts on the disks of {listed(servers)}"


def _skipped_send_queues(snapshot: Snapshot) -> Iterator[str]:
    """Name the send queues that may hold rows, and belong to tables that are not selected or are detached."""
    selected = {queue.table_name for queue in send_queues(snapshot)}
    waiting = {
        name for name, row in _rows(snapshot, "distribution_queue") if row["data_files"] + row["broken_data_files"]
    }
    if others := sorted(waiting - selected):
        yield f"the send queues of {listed('.'.join(name) for name in others)}, which hold rows"
    replicated = {name for name, _ in _rows(snapshot, "replicas")}
    if detached := sorted({name for name, _ in _rows(snapshot, "detached_tables")} - replicated):
        yield f"any send queues of the detached {listed('.'.join(name) for name in detached)}"


def _outside_scope(snapshot: Snapshot) -> Iterator[str]:
    if not snapshot.scope:
        return
    phrase = f"anything outside {snapshot.scope}"
    unseen = _unseen_ddl_logs(snapshot)
    if unseen and not snapshot.is_partial:  # for a partial file, `_unrecorded_structures` names them
        phrase += f", such as {listed(unseen)}"
    yield phrase


def _unseen_ddl_logs(snapshot: Snapshot) -> list[str]:
    """Name the kinds of DDL log of which the snapshot has none."""
    return [_NAMES[kind] for kind in (Structure.DDL_QUEUE, Structure.DATABASE) if not snapshot.paths(kind)]


def _servers_without(snapshot: Snapshot, system_table: str) -> list[str]:
    """Return the servers that responded, but not with this system table."""
    names = labels(snapshot)
    return [names[server.name] for server in snapshot.servers if server.rows and system_table not in server.rows]


def _rows(snapshot: Snapshot, system_table: str) -> list[tuple[TableName, Row]]:
    """Return the rows of all servers, each with the table that it describes."""
    rows = (row for server in snapshot.servers for row in server.rows.get(system_table, ()))
    return [((row["database"], row["table"]), row) for row in rows]


def _uses_zero_copy(snapshot: Snapshot, table: str) -> bool:
    return any(name.startswith("zero_copy_") for name in snapshot.nodes[table].children)
