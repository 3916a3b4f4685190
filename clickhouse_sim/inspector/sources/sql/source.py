"""A running cluster that is read with SQL alone."""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import replace
from functools import partial
from typing import TypeVar

from clickhouse_sim.inspector.errors import InvalidSource
from clickhouse_sim.inspector.sources.capture import Detail
from clickhouse_sim.inspector.sources.discovery import is_named
from clickhouse_sim.inspector.sources.readers import Reader
from clickhouse_sim.inspector.sources.snapshot import Row, ServerReport, Snapshot, is_path, is_root, parent_of
from clickhouse_sim.inspector.sources.source import LiveSource
from clickhouse_sim.inspector.sources.sql.queries import ACCESS_DENIED, Connection, NoResponse, QueryFailed
from clickhouse_sim.inspector.sources.sql.reports import Request, read_reports
from clickhouse_sim.inspector.sources.sql.routes import Route, SingleRoute, find_routes
from clickhouse_sim.inspector.sources.sql.znodes import Run, SqlZnodes
from clickhouse_sim.inspector.sources.targets import database_path, has_differences
from replica.api.errors import NetworkError

T = TypeVar("T")

_SURVEYED = ("replicas", "database_replicas", "databases")
_DEFAULT_ROOT = "/clickhouse"  # the DDL queue and most tables are below it, even if no server reports them


class SqlSource:
    """One connection leads to its whole cluster, or to `clusters`. Of several, each leads only to its own server.

    The methods raise NetworkError if no server responds, InvalidSource, and CoordinatorUnreachable.
    """

    def __init__(
        self, connections: Sequence[Connection], rate: float, clusters: Sequence[str] = (), run: Run | None = None
    ) -> None:
        self.name = connections[0].name
        self._connections = connections
        self._clusters = clusters
        self._znodes_on = partial(SqlZnodes, rate=rate, run=run)
        self._requests = {connection.name: Request(names_keepers=True) for connection in connections}
        self._live = LiveSource(self.name, rate, through=self._znodes_on(connections[0]))

    def read(self, work: Callable[[Reader], Awaitable[T]]) -> T:
        return self._live.read(work)

    def snapshot(self, scope: str = "", detail: Detail = Detail.DIAGNOSIS) -> Snapshot:
        """Ask the servers for their paths first, and then read the znodes and the servers as any live source does."""
        table_names = _possible_table_names(scope)
        survey = self._survey(table_names)
        selected = _selected_on_every_server(survey, scope)
        if selected:
            snapshot = self._snapshot(scope, detail, survey, selected)
            if not has_differences(scope, snapshot.servers):
                return snapshot
        return self._snapshot(scope, detail, self._survey(()) if table_names else survey, [])

    def _snapshot(self, scope: str, detail: Detail, survey: list[ServerReport], selected: list[Row]) -> Snapshot:
        """With `selected` replicas, read nothing but their tables."""
        if is_path(scope):
            roots = []
        elif selected:
            roots = [row["zookeeper_path"] for row in selected]
            roots += _database_paths(survey, {row["database"] for row in selected})
        else:
            paths = [row["zookeeper_path"] for report in survey for row in report.rows.get("replicas", ())]
            roots = [_DEFAULT_ROOT, *map(_top_level, filter(is_path, [*paths, *_database_paths(survey)]))]
        self._live = replace(
            self._live,
            servers=partial(self._reports, table_names={row["table"] for row in selected}),
            roots=sorted({root.rstrip("/") or "/" for root in roots}),
            through=self._znodes_on(self._best_connection(survey)),
        )
        return self._live.snapshot(scope, detail)

    def _survey(self, table_names: Iterable[str]) -> list[ServerReport]:
        reports = self._reports(table_names=set(table_names), system_tables=_SURVEYED)
        if all(report.error and not report.not_loaded for report in reports):
            raise _failure(reports[0].name, QueryFailed(reports[0].error))
        return reports

    def _reports(self, table_names: set[str], system_tables: Sequence[str] = ()) -> list[ServerReport]:
        for connection in self._connections:
            connection.responders.clear()
        reports = []
        routes, unreachable = self._routes()
        for route in routes:
            request = replace(self._requests[route.connection.name], table_names=table_names)
            reports += read_reports(route, replace(request, system_tables=system_tables or request.system_tables))
        return [*reports, *unreachable]

    def _routes(self) -> tuple[list[Route], list[ServerReport]]:
        if len(self._connections) > 1:
            return [SingleRoute(connection, connection.name) for connection in self._connections], []
        try:
            return find_routes(self._connections[0], self._clusters)
        except QueryFailed as error:
            raise _failure(self.name, error) from None

    def _best_connection(self, survey: list[ServerReport]) -> Connection:
        """Among several connections, prefer one whose server has a Keeper session."""

        def rank(report: ServerReport) -> tuple[bool, bool]:
            return bool(report.error), any(row["is_session_expired"] for row in report.rows.get("replicas", ()))

        best = min(survey, key=rank).name
        return next((connection for connection in self._connections if connection.name == best), self._connections[0])


def _failure(name: str, error: QueryFailed) -> Exception:
    if isinstance(error, NoResponse) or error.code is None:
        return NetworkError(f"cannot query {name}: {error}. Check the URL; it must lead to ClickHouse's HTTP port")
    hint = "Check the user, password and grants."
    if error.code == ACCESS_DENIED and "Received from" in str(error):
        hint = (
            "The other servers are read as their user in remote_servers. Grant it SELECT ON system.* and "
            "SHOW ON *.*, or give --clickhouse for each server."
        )
    return InvalidSource(f"cannot query {name}: {str(error).rstrip('.')}. {hint}")


def _possible_table_names(scope: str) -> set[str]:
    """A dot may or may not separate a database."""
    if not scope or is_path(scope):
        return set()
    unquoted = re.sub(r'[`"]', "", scope)
    return {scope, unquoted, *(unquoted[dot.end() :] for dot in re.finditer(r"\.", unquoted))}


def _selected_on_every_server(survey: list[ServerReport], scope: str) -> list[Row]:
    """Return the rows of system.replicas that the scope selects, or none if the queries must not be narrowed.

    If a server lacks one of these tables or cannot write to it, its other tables show why, as after a lost volume.
    """
    reports = [report for report in survey if not report.error]
    if not scope or _database_paths(reports, {scope.strip('`"')}):
        return []
    selected = [row for report in reports for row in report.rows["replicas"] if _is_selected(row, scope)]
    names = {(row["database"], row["table"]) for row in selected}
    for report in reports:
        if names - {(row["database"], row["table"]) for row in report.rows["replicas"] if not row["is_readonly"]}:
            return []
    return selected


def _is_selected(replica: Row, scope: str) -> bool:
    if is_path(scope):
        return str(replica["zookeeper_path"]).rstrip("/") == scope.rstrip("/")
    return is_named([(replica["database"], replica["table"])], scope)


def _database_paths(reports: list[ServerReport], names: set[str] | None = None) -> list[str]:
    """Return the paths of Replicated databases. Of a path with a macro, only the directories before it are known."""
    paths = []
    for report in reports:
        found = [(row["database"], row["zookeeper_path"]) for row in report.rows.get("database_replicas", ())]
        for row in report.rows.get("databases", ()):
            if path := database_path(row):
                known, macro, _ = path.partition("{")
                found.append((row["name"], parent_of(known) if macro else known))
        paths += [path for name, path in found if names is None or name in names]
    return paths


def _top_level(path: str) -> str:
    while not is_root(path) and not is_root(parent_of(path)):
        path = parent_of(path)
    return path
