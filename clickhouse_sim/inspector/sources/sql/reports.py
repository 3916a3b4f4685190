"""Read the system tables of the servers on a route."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Iterable
from dataclasses import dataclass, field, replace

from clickhouse_sim.access.redaction import redacted
from clickhouse_sim.inspector.sources.discovery import TableName
from clickhouse_sim.inspector.sources.snapshot import RENAMED, Row, ServerReport
from clickhouse_sim.inspector.sources.sql.queries import (
    ASYNC_LOAD_WAIT_FAILED,
    UNKNOWN_IDENTIFIER,
    UNKNOWN_TABLE,
    NoResponse,
    QueryFailed,
    among,
)
from clickhouse_sim.inspector.sources.sql.routes import Route
from clickhouse_sim.inspector.sources.system_tables import (
    CLICKHOUSE_COLUMNS,
    REQUIRED,
    database_names,
    server_report,
)

MOST_ROWS = 500_000
"""Of one system table on one server."""

MOST_PART_COLUMNS = 500_000
"""Parts times columns, unless a table is named. system.parts_columns lists this many in about a second."""

_USUAL_WIDTH = 100  # the columns of a table whose definition was not read
_MOST_ROWS_IN_ALL = 2_000_000
_MOST_READONLY = 50
# These are read only for the rows that need them. The first queries ZooKeeper, and the second an object storage.
_EXPENSIVE = {"replicas": "zookeeper_exception", "tables": "total_rows"}
_COUNTED_LOCALLY = "(engine LIKE '%MergeTree' OR engine IN ('Memory', 'Log', 'StripeLog', 'TinyLog', 'Set', 'Join'))"
_TIMES = (
    *("last_attempt_time", "last_postpone_time", "modification_time"),
    *("metadata_modification_time", "delete_ttl_info_min"),
)
# A table that fails to attach only logs the reason (ReplicatedMergeTreeAttachThread.cpp), but it is counted here.
_LOAD_ERRORS = ("TOO_MANY_UNEXPECTED_DATA_PARTS", "INCOMPATIBLE_COLUMNS", "METADATA_MISMATCH")
# Merges of all tables share the server's slots, and the send queues of other tables are named as not checked.
_NEVER_NARROWED = ("merges", "distribution_queue")

_FURTHER_COLUMNS = {"replicas": ["zookeeper_name"], "database_replicas": ["zookeeper_name"], "databases": ["engine"]}
_LOCAL_DATABASE_ENGINES = ("Atomic", "Ordinary", "Replicated")
_TABLE_JOB = re.compile(r"(?:load|startup) table ([^.]*)\.(.*)", re.DOTALL)
# A job's error is followed by advice, the table's definition, which can have credentials, and a stack trace.
_JOB_ERROR = re.compile(
    r"(?:.*?Load job '.*?' failed: )?(.*?)(: Cannot attach table | You can change |, Stack trace|\n|$)"
)

_RowsByServer = dict[str, list[Row]]


@dataclass(frozen=True, slots=True)
class Request:
    """What to read. Without `table_names`, rows about all tables are wanted.

    With `names_keepers`, a path in an auxiliary Keeper gets its name as a prefix, as in `zk2:/tables/t`.
    `columns` caches the columns of each system table, and has None for one that the release lacks.
    """

    system_tables: Collection[str] = tuple(CLICKHOUSE_COLUMNS)
    table_names: Collection[str] = ()
    names_keepers: bool = False
    columns: dict[str, set[str] | None] = field(default_factory=dict)


def read_reports(route: Route, request: Request) -> list[ServerReport]:
    """Return a report for each server. One that cannot be queried gets an error."""
    try:
        return _reports(route, request)
    except QueryFailed as error:
        return [ServerReport(name, error=str(error)) for name in route.names]
    except (ValueError, KeyError, TypeError):
        return [ServerReport(name, error="the response is not from ClickHouse") for name in route.names]


def _reports(route: Route, request: Request) -> list[ServerReport]:
    try:
        reports = _Reading(route, request).reports()
    except QueryFailed as error:
        if error.code != ASYNC_LOAD_WAIT_FAILED:
            raise
        return _after_failed_load(route, request, error)
    interrupted = route.interrupted()
    return [
        ServerReport(report.name, error="it stopped during the read.") if report.name in interrupted else report
        for report in reports
    ]


def _after_failed_load(route: Route, request: Request, error: QueryFailed) -> list[ServerReport]:
    """Return the tables that each server failed to load, and read the servers that have none."""
    jobs = _optional(route, "job, exception", "asynchronous_loader", " WHERE status = 'FAILED'")
    macros = _optional(route, "substitution", "macros", " WHERE macro = 'replica'")
    failed = {}
    for name, rows in jobs.items():
        replica = next((row["substitution"] for row in macros.get(name, ())), "")
        if tables := [table | {"replica": replica} for table in map(_failed_table, rows) if table]:
            reason = "a table has failed to load, so it refuses to list the others."
            failed[name] = ServerReport(name, error=reason, not_loaded=tables)
    if rest := route.without(failed):
        return [*read_reports(rest, request), *failed.values()]
    return [failed.get(name, ServerReport(name, error=str(error))) for name in route.names]


def _failed_table(job: Row) -> Row | None:
    """Decode a row of system.asynchronous_loader. Return None for the job of a database."""
    name, error = _TABLE_JOB.fullmatch(job["job"]), _JOB_ERROR.match(job["exception"] or "")
    if not (name and error):
        return None
    return {"database": name[1], "table": name[2], "error": redacted(error[1])}


def _optional(route: Route, columns: str, table: str, clauses: str) -> _RowsByServer:
    """Return nothing if the table or a column is absent, forbidden or too slow."""
    try:
        return route.select(columns, table, clauses)
    except NoResponse:
        raise
    except QueryFailed:
        return {}


class _Reading:
    def __init__(self, route: Route, request: Request) -> None:
        self._route = route
        self._request = request
        self._servers: dict[str, dict[str, list[Row]]] = {name: {} for name in route.names}
        self._unread: dict[str, dict[str, str]] = {name: {} for name in route.names}  # see `ServerReport`
        self._too_large: list[str] = []

    def reports(self) -> list[ServerReport]:
        for table in CLICKHOUSE_COLUMNS:
            if table in self._request.system_tables and table != "errors":
                self._read(table)
        if "parts" in self._request.system_tables:
            self._drop_parts_of_renamed_tables()
            self._add_reasons()
            self._add_row_counts()
            self._add_missing_part_errors()
        return [
            replace(server_report(name, tables), unread=self._unread[name], too_large=self._too_large)
            for name, tables in self._servers.items()
        ]

    def _read(self, table: str) -> None:
        try:
            if (conditions := self._conditions(table)) is not None:
                for name, rows in self._rows(table, conditions).items():
                    self._servers[name][table] = rows
        except QueryFailed as error:
            if table in REQUIRED or isinstance(error, NoResponse) or error.code == ASYNC_LOAD_WAIT_FAILED:
                raise
            if error.code == UNKNOWN_TABLE:
                self._request.columns[table] = None
            else:
                for unread in self._unread.values():
                    unread[table] = str(error)

    def _all_rows(self, *system_tables: str) -> Iterable[Row]:
        """Return what has been read so far from all servers."""
        return (row for read in self._servers.values() for table in system_tables for row in read.get(table, ()))

    def _conditions(self, table: str) -> list[str] | None:
        """Return the conditions for a system table, given those that were read before it. None skips it."""
        conditions, names = [], self._request.table_names
        if self._request.columns.get(table, ()) is None:
            return None
        if names and "table" in CLICKHOUSE_COLUMNS[table] and table not in _NEVER_NARROWED:
            conditions.append(among("`table`", names))
        match table:
            case "parts":  # the selected columns need no file, and the server filters before it lists parts
                conditions += ["engine LIKE '%MergeTree'", "database != 'system'"]
            case "detached_parts":
                conditions.append("database != 'system'")
            case "detached_tables":  # from 24.8 to 25.8, a database such as PostgreSQL fails the whole query
                engines = ((row["name"], row.get("engine")) for row in self._all_rows("databases"))
                external = {name for name, engine in engines if engine not in _LOCAL_DATABASE_ENGINES}
                conditions.append(f"NOT ({among('database', external | {'system'})})")
            case "tables":  # listing a database such as MySQL would query another server
                databases = database_names(self._all_rows("database_replicas"))
                databases |= {row["database"] for row in self._all_rows("replicas", "distribution_queue", "parts")}
                databases |= {
                    row["name"]
                    for row in self._all_rows("databases")
                    if row.get("engine") in _LOCAL_DATABASE_ENGINES and row["name"] != "system"
                }
                if not databases:
                    return None
                conditions.append(among("database", databases))
                if names:
                    conditions.append(f"({among('name', names)} OR engine IN ('MaterializedView', 'Distributed'))")
            case "merge_tree_settings" if self._request.columns.get("replicated_merge_tree_settings"):
                return None
            case "parts_columns":
                if not any(self._all_rows("replicas")):
                    return None
                conditions += ["engine LIKE 'Replicated%'", "active", "`rows` > 0", "name NOT LIKE 'patch-%'"]
                if not names and (skipped := self._too_large_for_types()):
                    self._too_large = sorted(skipped)
                    conditions.append(f"NOT ({among('`table`', skipped)})")
        return conditions

    def _too_large_for_types(self) -> set[str]:
        """Return the names of the tables that do not fit into `MOST_PART_COLUMNS` on some server.

        Tables with mutated parts come first, and then the smallest. One whose mutation fails is always read.
        """
        skipped: set[str] = set()
        for read in self._servers.values():
            replicated = {_name(row) for row in read["replicas"]}
            widths = {  # a definition has the name of each column in backquotes
                (row["database"], row["name"]): row.get("create_table_query", "").count("`") // 2
                for row in read.get("tables", ())
            }
            costs: Counter[str] = Counter()
            mutated = set()
            for row in read.get("parts", ()):
                if int(row["active"]) and _name(row) in replicated:
                    costs[row["table"]] += widths.get(_name(row)) or _USUAL_WIDTH
                    if row["name"].count("_") > 3:
                        mutated.add(row["table"])
            left = MOST_PART_COLUMNS
            for table in sorted(costs, key=lambda table: (table not in mutated, costs[table])):
                if costs[table] > left:
                    skipped.add(table)
                else:
                    left -= costs[table]
        failing = {row["table"] for row in self._all_rows("mutations") if row.get("latest_fail_reason")}
        failing |= {  # the entries of a killed mutation continue to fail
            row["table"]
            for row in self._all_rows("replication_queue")
            if row.get("type") == "MUTATE_PART" and row.get("last_exception")
        }
        return skipped - failing

    def _rows(self, table: str, conditions: list[str]) -> _RowsByServer:
        limit = min(MOST_ROWS * len(self._servers), _MOST_ROWS_IN_ALL)
        where = f" WHERE {' AND '.join(conditions)}" if conditions else ""
        clauses = f"{where} LIMIT {limit + 1}"
        try:
            found = self._route.select(self._select_list(table), table, clauses)
        except QueryFailed as error:
            if error.code != UNKNOWN_IDENTIFIER:
                raise
            self._keep_common_columns(table)
            found = self._route.select(self._select_list(table), table, clauses)
        if sum(map(len, found.values())) > limit:
            raise QueryFailed(f"system.{table} has more than {limit:,} rows; name a table to read fewer")
        for row in (row for rows in found.values() for row in rows):
            if row.get("zookeeper_name", "") not in ("", "default") and self._request.names_keepers:
                row["zookeeper_path"] = f"{row['zookeeper_name']}:{row['zookeeper_path']}"
        return found

    def _keep_common_columns(self, table: str) -> None:
        """During an upgrade, another server may be older than the one that described the table."""
        clauses = f" WHERE database = 'system' AND `table` = '{table}'"
        found = self._route.select("name", "columns", clauses).values()
        if names := [{row["name"] for row in rows} for rows in found if rows]:
            self._request.columns[table] = set.intersection(*names)

    def _select_list(self, table: str) -> str:
        """Return the columns that are both needed and present in this release."""
        if not (present := self._request.columns.get(table)):
            described = self._route.connection.query(f"DESCRIBE TABLE system.{table}")
            present = self._request.columns[table] = {row["name"] for row in described}
        names = [name for name in (*CLICKHOUSE_COLUMNS[table], *_FURTHER_COLUMNS.get(table, ())) if name in present]
        names = [name for name in names if name != _EXPENSIVE.get(table)]
        columns = ", ".join(f"toString({name}, 'UTC') AS {name}" if name in _TIMES else f"`{name}`" for name in names)
        return f"DISTINCT {columns}" if table == "parts_columns" else columns

    def _drop_parts_of_renamed_tables(self) -> None:
        """The name of a table that was renamed meanwhile may have the parts of another. One that is gone has none."""
        if not any("parts" in tables for tables in self._servers.values()):
            return
        for name, rows in self._rows("replicas", self._conditions("replicas") or []).items():
            names, paths = set(map(_name, rows)), {row["zookeeper_path"] for row in rows}
            left = [
                row
                for row in self._servers[name]["replicas"]
                if _name(row) in names or row["zookeeper_path"] in paths
            ]
            self._servers[name]["replicas"] = left
            if _placements(left) - _placements(rows):
                del self._servers[name]["parts"]
                self._unread[name]["parts"] = RENAMED

    def _add_reasons(self) -> None:
        """Add to the row of each read-only table what its server knows about the reason."""
        readonly = {
            (name, _name(row)): row
            for name, tables in self._servers.items()
            for row in tables["replicas"]
            if int(row["is_readonly"])
        }
        if not readonly:
            return
        names = list(dict.fromkeys(table for _, (_, table) in readonly))[:_MOST_READONLY]
        columns = "database, `table`, zookeeper_exception, toUInt32(last_queue_update) AS pulled"
        never_attached: dict[str, dict[TableName, Row]] = {name: {} for name in self._servers}
        for name, rows in _optional(self._route, columns, "replicas", f" WHERE {among('`table`', names)}").items():
            for row in rows:
                if status := readonly.get((name, _name(row))):
                    status["zookeeper_exception"] = row["zookeeper_exception"]
                    if not row["pulled"]:  # a table that has ever copied the log did not fail to attach
                        never_attached[name][_name(row)] = status
        if any(never_attached.values()):
            clauses = f" WHERE NOT remote AND {among('name', _LOAD_ERRORS)} ORDER BY last_error_time DESC"
            for name, errors in _optional(self._route, "name, last_error_message", "errors", clauses).items():
                _add_load_errors(never_attached[name], errors)

    def _add_row_counts(self) -> None:
        """Only the recovery of a Replicated database needs them. A table without a count is taken to have rows."""
        if not (databases := database_names(self._all_rows("database_replicas"))):
            return
        clauses = f" WHERE {among('database', databases)} AND {_COUNTED_LOCALLY}"
        for name, rows in _optional(self._route, "`database`, `name`, `total_rows`", "tables", clauses).items():
            counts = {(row["database"], row["name"]): row["total_rows"] for row in rows}
            for row in self._servers[name].get("tables", ()):
                row["total_rows"] = counts.get((row["database"], row["name"]))

    def _add_missing_part_errors(self) -> None:
        """Outside its log, a server names a lost part only here."""
        columns = "last_error_message, toString(last_error_time, 'UTC') AS last_error_time"
        for name, rows in _optional(self._route, columns, "errors", " WHERE name = 'NO_REPLICA_HAS_PART'").items():
            self._servers[name]["errors"] = rows


def _add_load_errors(candidates: dict[TableName, Row], errors: list[Row]) -> None:
    """Only one of these messages names its table. The others fit only if there is no second candidate."""
    for error in errors:
        text = error["last_error_message"]
        for (database, table), row in candidates.items():
            if error["name"] == "TOO_MANY_UNEXPECTED_DATA_PARTS":
                fits = f" table {database}.{table} " in text.replace("`", "")
            else:
                fits = len(candidates) == 1
            if fits:
                row.setdefault("load_error", f"{text.partition('Local columns:')[0].strip()} ({error['name']})")


def _placements(replicas: list[Row]) -> set[tuple[str, ...]]:
    return {(*_name(row), row["zookeeper_path"]) for row in replicas}


def _name(row: Row) -> TableName:
    return row["database"], row["table"]
