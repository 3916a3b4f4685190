"""Match the rows of system tables with replicas in the znode tree."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator

from clickhouse_sim.inspector.model.entries import decode_part, outermost
from clickhouse_sim.inspector.model.table import Absence, Replica, ServerState, Table
from clickhouse_sim.inspector.sources.discovery import TableName
from clickhouse_sim.inspector.sources.selection import is_selected_table
from clickhouse_sim.inspector.sources.snapshot import Row, ServerReport, Snapshot, Structure
from replica.protocol.part_set import PartSet


def server_states(report: ServerReport) -> Iterator[ServerState]:
    """Yield one state for each replicated table of the server."""
    states = {
        (row["database"], row["table"]): ServerState(report.name, row) for row in report.rows.get("replicas", ())
    }
    settings = report.rows.get("replicated_merge_tree_settings") or report.rows.get("merge_tree_settings", [])
    defaults = {row["name"]: row["value"] for row in settings}
    definitions = {(row["database"], row["name"]): row for row in report.rows.get("tables", ())}
    metrics = {row["metric"]: row["value"] for row in report.rows.get("metrics", ())}
    for state in states.values():
        state.metrics = metrics
        state.defaults, state.definition = defaults, definitions.get(state.table_name)
        state.parts = {} if "parts" in report.rows else None
        state.detached = [] if "detached_parts" in report.rows else None
    for system_table, rows in report.rows.items():
        for row in rows:
            if owner := states.get((row.get("database"), row.get("table"))):
                _add_row(owner, system_table, row)
    for state in states.values():
        if state.status["is_readonly"] and not state.parts:  # a table that failed to load lists nothing
            state.parts, state.detached = None, state.detached or None
        state.active_parts = {part: row for part, row in (state.parts or {}).items() if row["active"]}
        yield state


def _add_row(state: ServerState, system_table: str, row: Row) -> None:
    """Store a row about the table. One part name that cannot be decoded makes all its parts unknown."""
    match system_table:
        case "replication_queue":
            state.queue[row["node_name"]] = row
        case "mutations":
            state.mutations[row["mutation_id"]] = row
        case "merges" | "replicated_fetches":
            state.running[row["result_part_name"]] = {**row, "is_fetch": system_table != "merges"}
        case "parts" if state.parts is not None:
            if part := decode_part(row["name"]):
                state.parts[part] = row
            else:
                state.parts = None
        case "parts_columns":
            state.column_types.setdefault(row["column"], set()).add(row["type"])
        case "detached_parts" if state.detached is not None:
            state.detached.append(row)


def selected_states(snapshot: Snapshot) -> list[ServerState]:
    """Return the states of the tables in the snapshot's scope, whether or not their znodes exist."""
    paths = set(snapshot.tables)
    states = (state for report in snapshot.servers for state in server_states(report))
    return [state for state in states if is_selected_table(snapshot, state.status, paths)]


def are_all_registered(snapshot: Snapshot, tables: list[Table]) -> bool:
    """Check that every selected table of a server has a replica in the znodes, and that no table is read-only."""
    if any(row["is_readonly"] for report in snapshot.servers for row in report.rows.get("replicas", ())):
        return False
    states = (replica.server for table in tables for replica in table.replicas)
    registered = {(state.server, state.table_name) for state in states if state}
    return all((state.server, state.table_name) in registered for state in selected_states(snapshot))


def attach_servers(tables: list[Table], reports: list[ServerReport]) -> None:
    """Set `Replica.server`. For a member of the local cluster that has no rows, set what its report shows."""
    states = _StateIndex(tables, reports)
    down = {report.name: report for report in reports if report.is_down}
    running = {report.name: report for report in reports if not report.is_down and not report.error}
    for table in tables:
        for replica in table.replicas:
            replica.server = states.find(table, replica)
            if replica.server:
                replica.table_name = replica.server.table_name
            elif replica.name in down and table.is_chsim(replica):
                replica.is_active = False
                _set_parts_on_disk(replica, down[replica.name])
            elif replica.name in running and table.is_chsim(replica):
                replica.is_detached = replica.is_active is False
                replica.report = running[replica.name]
                replica.absence = without_definition(replica, running[replica.name], table.snapshot)


class _StateIndex:
    """The rows of all servers, by the replica that they describe."""

    def __init__(self, tables: list[Table], reports: list[ServerReport]) -> None:
        self._table_paths = {table.path for table in tables}
        self._by_path: dict[tuple[str, str], ServerState] = {}
        self._by_name: dict[tuple[TableName | None, str], list[ServerState]] = defaultdict(list)
        for report in reports:
            for state in server_states(report):
                name = state.status["replica_name"]
                self._by_path[_path(state), name] = state
                # A chsim server that cannot read a table's definition knows neither its path nor its replica name.
                self._by_name[state.table_name, name or state.server].append(state)

    def find(self, table: Table, replica: Replica) -> ServerState | None:
        """Return the replica's rows. The paths differ by a prefix if its server uses another chroot.

        For example, a server with the chroot /prod reports /tables/t for the znodes at /prod/tables/t. That is a
        match if the names of the table and the replica agree, and no table was found at /tables/t itself.
        """
        if state := self._by_path.get((table.path, replica.name)):
            return state
        for state in self._by_name[replica.table_name, replica.name]:
            path = _path(state)
            if path not in self._table_paths and (table.path.endswith(path) or path.endswith(table.path)):
                return state
        return None


def _set_parts_on_disk(replica: Replica, report: ServerReport) -> None:
    """Set `on_disk` if the stopped server will attach the table."""
    stored = {(row["database"], row["table"]): row["parts"] for row in report.on_disk}
    if replica.table_name and (names := stored.get(replica.table_name)) is not None:
        replica.on_disk = _loaded_parts(names)


def without_definition(replica: Replica, report: ServerReport, snapshot: Snapshot) -> Absence | None:
    """Old ClickHouse releases do not list their detached tables, so there the two cases look the same."""
    if not replica.is_detached:
        return None
    if "detached_tables" not in report.rows:
        return _without_database(replica, report, snapshot)
    rows = (*report.rows["detached_tables"], *report.rows["replicas"])
    if any((row["database"], row["table"]) == replica.table_name for row in rows):
        return None
    evidence = (
        f"The server of {replica.name} runs, but has no definition of the table, neither attached nor detached."
    )
    return Absence("table-definition-missing", evidence)


def _without_database(replica: Replica, report: ServerReport, snapshot: Snapshot) -> Absence | None:
    """ATTACH TABLE cannot help a server that lacks the Replicated database. Other databases are not recorded."""
    if not (replica.table_name and "databases" in report.rows):
        return None
    database = replica.table_name[0]
    paths = (f"{path}/first_replica_database_name" for path in snapshot.paths(Structure.DATABASE))
    is_replicated = any(path in snapshot.nodes and snapshot.nodes[path].text == database for path in paths)
    if not is_replicated or any(row["name"] == database for row in report.rows["databases"]):
        return None
    return Absence(
        "table-definition-missing", f"The server of {replica.name} runs, but does not have the database {database}."
    )


def _loaded_parts(names: list[str]) -> PartSet:
    parts = filter(None, map(decode_part, names))
    return outermost(sorted(parts, key=lambda part: (-part.level, -part.mutation)))


def _path(state: ServerState) -> str:
    return str(state.status["zookeeper_path"]).rstrip("/")
