"""Implementation of `chsim queue`, `log` and `parts`."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from clickhouse_sim.cli.actions.diagnose import require_replica
from clickhouse_sim.cli.actions.origin import Origin, require_tables
from clickhouse_sim.cli.actions.system_tables import system_rows
from clickhouse_sim.cli.actions.znode_queues import (
    empty_note,
    queue_note,
    queue_rows,
    quorums_of,
    unread_notes,
    unregistered_notes,
)
from clickhouse_sim.cli.output.listing import Listing
from clickhouse_sim.cluster.cluster import Cluster
from clickhouse_sim.cluster.errors import ClusterUnreachable
from clickhouse_sim.cluster.folder import ClusterFolder
from clickhouse_sim.cluster.runtime import Condition
from clickhouse_sim.inspector import znodes
from clickhouse_sim.inspector.model.decoding import decode_log, decode_tables
from clickhouse_sim.inspector.model.servers import selected_states
from clickhouse_sim.inspector.model.table import Replica, Table
from clickhouse_sim.inspector.sources.capture import Detail, capture
from clickhouse_sim.inspector.sources.discovery import is_below
from clickhouse_sim.inspector.sources.readers import PacedReader
from clickhouse_sim.inspector.sources.snapshot import Row, ServerReport
from clickhouse_sim.sql.table_name import parse_table_name
from coordinator.api import CoordinationError
from replica.api.errors import BadArguments, UnknownTable

_QUEUE_COLUMNS = (
    "replica",
    "table",
    "node_name",
    "type",
    "new_part_name",
    "source_replica",
    "is_currently_executing",
    "num_tries",
    "last_exception",
    "num_postponed",
    "postpone_reason",
    "told_by",
)
_QUEUE_SPARE = (
    "told_by",
    "source_replica",
    "node_name",
    "num_postponed",
    "num_tries",
    "table",
    "is_currently_executing",
)
_LOG_COLUMNS = ("table", "entry", "create_time", "source_replica", "type", "new_part", "detail")
_LOG_SPARE = ("create_time", "source_replica", "table", "detail")
_COORDINATOR_SECONDS = 2.0
_PART_COLUMNS = ("partition_id", "name", "rows", "active", "level", "bytes_on_disk")
_PART_SPARE = ("partition_id", "level", "bytes_on_disk", "table")


@dataclass(frozen=True, slots=True)
class _Table:
    """A table as one replica has it, and where both are among the znodes."""

    database: str
    name: str
    zookeeper_path: str
    replica_name: str
    status: Row  # of system.replicas

    def is_selected(self, table: str | None) -> bool:
        if table is None or table.startswith("/"):
            return is_below(self.zookeeper_path, table or "/")
        return parse_table_name(table) == (self.database, self.name)


def queue_listing(table: str | None, replica: str | None, folder: Path | Origin) -> Listing:
    """List queue entries, with notes on pending quorums and on replicas that are behind or were not queried."""
    origin = Origin.of(folder)
    if origin.is_local:
        return _local_queues(Cluster(ClusterFolder(origin.folder)), table, replica, origin.rate)
    snapshot = origin.source().snapshot(table or "", Detail.QUEUES)
    if not selected_states(snapshot):
        require_tables(table, snapshot.tables, snapshot.unsearched)
    tables = decode_tables(snapshot)
    require_replica(replica, tables)
    queues = _queues(tables, replica)
    rows = [row for queue in queues for row in queue_rows(*queue)]
    unread = unread_notes(snapshot, tables) + unregistered_notes(snapshot, tables, replica)
    notes = [queue_note(found, each) for found, each in queues if each.uncopied or each.is_lost or not each.is_active]
    if any(row["told_by"] == "znodes" for row in rows):
        notes.append("Znodes have no attempt counts or postpone reasons. See `chsim why`, or add --clickhouse URL.")
    notes = [*_quorum_notes(tables, replica, {}), *notes, *unread]
    return _queue_listing(rows, notes, empty_note([each for _, each in queues], bool(tables) and not unread))


def _local_queues(cluster: Cluster, table: str | None, replica: str | None, rate: float) -> Listing:
    """Running replicas are queried even if the coordinator is down. The other queues are read from znodes."""
    living = _living(cluster, replica)
    known = {name: _tables_of(address) for name, address in cluster.living_replicas().items()}
    rows = [row for name, address in living.items() for row in _asked_queue(name, address, table, known[name])]
    is_optional = replica in living or len(known) == len(cluster.folder.settings().replica_names)
    tables, unread = _local_tables(cluster, known, table, replica, rate, is_optional)
    if table is not None and not tables and not _is_replicated(table, known.values()):
        if table.startswith("/"):
            require_tables(table, [], {})
        engine = _engine(table, cluster.living_replicas().values())
        raise BadArguments(f"{table} has no queue: its engine is {engine}")
    notes = _quorum_notes(tables, replica, _reasons(known, rows))
    queried = {(each.zookeeper_path, each.replica_name) for own in known.values() for each in own}
    queues = _queues(tables, replica)
    for found, each in queues:
        if (found.path, each.name) not in queried:
            rows += queue_rows(found, each)
            notes.append(queue_note(found, each, _process_state(cluster, found, each)))
    notes += [*_lacking(known, table, replica), *unread]
    return _queue_listing(rows, notes, empty_note([each for _, each in queues], not unread))


def _queue_listing(rows: list[Row], notes: list[str], when_empty: str) -> Listing:
    values = [tuple(row.get(column) for column in _QUEUE_COLUMNS) for row in rows]
    key = ("replica", "table", "node_name")
    return Listing(_QUEUE_COLUMNS, values, key=key, spare=_QUEUE_SPARE, notes=notes, when_empty=when_empty)


def log_listing(table: str | None, folder: Path | Origin) -> Listing:
    """List the shared log of the selected tables."""
    origin, scope = Origin.of(folder), table or ""
    if origin.is_local:
        addresses = Cluster(ClusterFolder(origin.folder)).living_replicas()
        scope = _scope(table, {name: _tables_of(address) for name, address in addresses.items()})
    snapshot = origin.source().snapshot(scope, Detail.LOG)
    require_tables(table, snapshot.tables, snapshot.unsearched)
    logs = [decode_log(snapshot, path) for path in snapshot.tables]
    rows = [_log_row(each.path, entry) for each in logs for entry in each.log]
    notes = unread_notes(snapshot, logs)
    when_empty = "No log entries were found." if notes else "The log has no entries."
    return Listing(_LOG_COLUMNS, rows, key=("table", "entry"), spare=_LOG_SPARE, notes=notes, when_empty=when_empty)


def parts_listing(table: str | None, replica: str | None, folder: Path) -> Listing:
    """system.parts of each living replica."""
    cluster = Cluster(ClusterFolder(folder))
    living = _living(cluster, replica) or dict([cluster.chosen_replica(replica)])
    known = {name: _tables_of(address) for name, address in living.items()}
    if table is not None and not _is_replicated(table, known.values()):
        _engine(table, living.values())  # refuses an unknown table
    rows = [
        (name, f"{part['database']}.{part['table']}", *(part[column] for column in _PART_COLUMNS))
        for name, address in living.items()
        for part in system_rows(address, "parts")
        if _is_asked_for(table, part)
    ]
    columns = ("replica", "table", *_PART_COLUMNS)
    return Listing(
        columns,
        rows,
        key=("replica", "table", "name"),
        spare=_PART_SPARE,
        notes=_lacking(known, table, replica),
        when_empty="There are no parts.",
    )


# --- what living replicas say --------------------------------------------------------------------------------


def _living(cluster: Cluster, replica: str | None) -> dict[str, str]:
    """The living replicas, of which only the named one when one is named. Raises UnknownMember."""
    if replica is not None:
        cluster.folder.require_replica(replica)
    return {name: address for name, address in cluster.living_replicas().items() if replica in (None, name)}


def _tables_of(address: str) -> list[_Table]:
    return [
        _Table(row["database"], row["table"], row["zookeeper_path"], row["replica_name"], row)
        for row in system_rows(address, "replicas")
    ]


def _lacking(known: dict[str, list[_Table]], table: str | None, replica: str | None) -> list[str]:
    """Which living replica has no table that another has: one that lost its folder must not look healthy."""
    names = {name: {(each.database, each.name) for each in tables} for name, tables in known.items()}
    asked = sorted({(each.database, each.name) for own in known.values() for each in own if each.is_selected(table)})
    return [
        f"{name} has no table {'.'.join(each)}: it is on {', '.join(sorted(n for n in names if each in names[n]))}."
        for name in names
        if replica in (None, name)
        for each in asked
        if each not in names[name]
    ]


def _asked_queue(name: str, address: str, table: str | None, tables: list[_Table]) -> Iterator[Row]:
    selected = {(each.database, each.name) for each in tables if each.is_selected(table)}
    for row in system_rows(address, "replication_queue"):
        if table is None or (row["database"], row["table"]) in selected:
            yield {**row, "replica": name, "table": f"{row['database']}.{row['table']}", "told_by": "replica"}


def _is_asked_for(table: str | None, row: dict[str, Any]) -> bool:
    return table is None or parse_table_name(table) == (row["database"], row["table"])


# --- inserts that wait for a quorum -------------------------------------------------------------------------


def _quorum_notes(
    tables: list[Table], replica: str | None, reasons: dict[str, dict[tuple[str, str], str]]
) -> list[str]:
    """Return one note per pending quorum insert; with `replica`, only if it lacks the part."""
    pending = [each for table in tables for each in quorums_of(table)]
    return [
        each.sentence(reasons.get(each.table_path, {}))
        for each in pending
        if replica is None or replica in [lacking.replica for lacking in each.lacking]
    ]


def _reasons(known: dict[str, list[_Table]], rows: Iterable[Row]) -> dict[str, dict[tuple[str, str], str]]:
    """Why entries of queues wait, as their replicas say: by the table's path, the replica, and the entry."""
    places = {(member, f"{each.database}.{each.name}"): each for member, tables in known.items() for each in tables}
    reasons: dict[str, dict[tuple[str, str], str]] = {}
    for row in rows:
        place = places.get((row["replica"], row["table"]))
        if place is not None:
            told = row["last_exception"] or row["postpone_reason"] or ""
            reasons.setdefault(place.zookeeper_path, {})[place.replica_name, row["node_name"]] = told
    return reasons


# --- what znodes say -----------------------------------------------------------------------------------------


def _local_tables(
    cluster: Cluster,
    known: dict[str, list[_Table]],
    table: str | None,
    replica: str | None,
    rate: float,
    is_optional: bool,
) -> tuple[list[Table], list[str]]:
    """Return the tables and notes on what could not be read, which `is_optional` extends to the coordinator."""
    seconds = _COORDINATOR_SECONDS if is_optional else znodes.CONNECT_SECONDS
    try:
        snapshot = znodes.with_session(
            cluster.coordinator_address(),
            lambda session: capture(PacedReader(session, rate), _scope(table, known), Detail.QUEUES),
            seconds,
        )
    except (ClusterUnreachable, CoordinationError) as error:
        if not is_optional:
            raise
        return [], [f"Cannot read the znodes: {error}"]
    snapshot.servers = [
        ServerReport(name, {"replicas": [each.status for each in own if each.is_selected(table)]})
        for name, own in known.items()
    ]
    tables = decode_tables(snapshot)
    unread = unread_notes(snapshot, tables) if tables or snapshot.unsearched else []
    return tables, unread + unregistered_notes(snapshot, tables, replica)


def _queues(tables: list[Table], replica: str | None) -> list[tuple[Table, Replica]]:
    return [(table, each) for table in tables for each in table.replicas if replica in (None, each.name)]


def _process_state(cluster: Cluster, table: Table, replica: Replica) -> str:
    """Return nothing for a replica of another cluster on the same ZooKeeper, even if a member has its name."""
    if not table.is_chsim(replica) or replica.name not in cluster.folder.settings().replica_names:
        return ""
    if cluster.member(replica.name).condition is Condition.PAUSED:
        return "is paused"
    return "" if replica.name in cluster.living_replicas() else "is not running"


def _scope(table: str | None, known: dict[str, list[_Table]]) -> str:
    """Prefer the path that running replicas report, because a `host` znode can have a renamed table's old name."""
    if table is None or table.startswith("/"):
        return table or ""
    paths = {each.zookeeper_path for tables in known.values() for each in tables if each.is_selected(table)}
    return paths.pop() if len(paths) == 1 else table


def _is_replicated(table: str, known: Iterable[list[_Table]]) -> bool:
    return any(each.is_selected(table) for tables in known for each in tables)


def _engine(table: str, addresses: Iterable[str]) -> str:
    """The engine of a table, as the first replica has it that has the table. Raises UnknownTable when none has."""
    wanted = parse_table_name(table)
    for address in addresses:
        for row in system_rows(address, "tables"):
            if (row["database"], row["name"]) == wanted and row["database"] != "system":
                return str(row["engine"])
    raise UnknownTable(f"no replica has a table {'.'.join(wanted)}")


def _log_row(path: str, each: znodes.DecodedEntry) -> tuple[Any, ...]:
    entry = each.entry
    created = datetime.fromtimestamp(entry.create_time, UTC).replace(tzinfo=None) if entry else None
    source = entry.source_replica if entry else ""
    return (path, each.znode, created, source, each.type, each.new_part, each.detail)
