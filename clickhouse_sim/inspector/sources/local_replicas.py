"""Query the running replicas of the local cluster about a table, for `chsim queue`, `log` and `parts`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

from clickhouse_sim.cluster.cluster import Cluster
from clickhouse_sim.inspector.sources.discovery import is_below
from clickhouse_sim.inspector.sources.flight_server import local_system_tables, system_rows
from clickhouse_sim.inspector.sources.snapshot import Row, ServerReport, Snapshot
from clickhouse_sim.sql.text.table_name import parse_table_name
from replica.api.errors import UnknownTable

if TYPE_CHECKING:
    from clickhouse_sim.inspector.sources.capture import Detail


class LocalReplicas:
    """The servers at `addresses`, and their replicas of `table`: a name, a znode path, or None for all tables."""

    def __init__(self, cluster: Cluster, addresses: Mapping[str, str], table: str | None) -> None:
        self.cluster = cluster
        self.addresses = addresses
        self._table = table
        self._statuses = {
            server: [row for row in system_rows(address, "replicas", name=server) if self._is_selected(row)]
            for server, address in addresses.items()
        }

    @property
    def has_replicated_table(self) -> bool:
        return any(self._statuses.values())

    def reports(self, system_tables: Sequence[str]) -> list[ServerReport]:
        """Read these system tables of each server. The selected rows of system.replicas are always included."""
        reports = []
        for server, address in self.addresses.items():
            rows = local_system_tables(address, system_tables, server)
            reports.append(ServerReport(server, {"replicas": self._statuses[server], **rows}))
        return reports

    def read_znodes(self, detail: Detail, rate: float, connect_seconds: float | None = None) -> Snapshot:
        """Return a snapshot without servers. Raises ClusterUnreachable and CoordinationError."""
        # `chsim parts` reads no znodes, and does not wait for these imports.
        from clickhouse_sim.inspector.sources.capture import capture
        from clickhouse_sim.inspector.sources.readers import PacedReader
        from clickhouse_sim.inspector.sources.session import CONNECT_SECONDS, with_session

        return with_session(
            self.cluster.coordinator_address(),
            lambda session: capture(PacedReader(session, rate), self._scope(), detail),
            CONNECT_SECONDS if connect_seconds is None else connect_seconds,
        )

    def missing_table_notes(self, only_server: str | None) -> list[str]:
        """Name each server that lacks a table of the others, since one that lost its disk must not look healthy."""
        holders: dict[str, list[str]] = {}
        for server, statuses in self._statuses.items():
            for row in statuses:
                holders.setdefault(f"{row['database']}.{row['table']}", []).append(server)
        return [
            f"{server} has no table {table}: it is on {', '.join(sorted(servers))}."
            for server in self.addresses
            for table, servers in sorted(holders.items())
            if only_server in (None, server) and server not in servers
        ]

    def engine_of(self, table: str) -> str:
        """Return the table's engine on the first server that has it. Raises UnknownTable if none does."""
        wanted = parse_table_name(table)
        for server, address in self.addresses.items():
            for row in system_rows(address, "tables", name=server):
                if (row["database"], row["name"]) == wanted and row["database"] != "system":
                    return str(row["engine"])
        raise UnknownTable(f"no replica has a table {'.'.join(wanted)}")

    def _is_selected(self, status: Row) -> bool:
        if self._table is None or self._table.startswith("/"):
            return is_below(status["zookeeper_path"], self._table or "/")
        return parse_table_name(self._table) == (status["database"], status["table"])

    def _scope(self) -> str:
        """Prefer the path that the servers report, because a `host` znode can have a renamed table's old name."""
        if self._table is None or self._table.startswith("/"):
            return self._table or ""
        paths: set[str] = {row["zookeeper_path"] for statuses in self._statuses.values() for row in statuses}
        return paths.pop() if len(paths) == 1 else self._table
