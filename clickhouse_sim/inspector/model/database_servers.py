"""What the servers report about their replicas of Replicated databases."""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass
from functools import cached_property

from clickhouse_sim.inspector.model.entries import decode_part
from clickhouse_sim.inspector.model.servers import server_states
from clickhouse_sim.inspector.model.table import ServerState
from clickhouse_sim.inspector.sources.snapshot import Row, ServerReport, Snapshot, Structure
from clickhouse_sim.inspector.syntax import settings_of

_WITHOUT_ROWS = ("View", "MaterializedView", "Dictionary", "Merge", "Null", "Alias", "Distributed")


@dataclass(eq=False)
class DatabaseServer:
    """`status` is its row of system.database_replicas."""

    report: ServerReport
    status: Row

    @property
    def database(self) -> str:
        return str(self.status["database"])

    @property
    def replica(self) -> str:
        return f"{self.status['shard_name']}|{self.status['replica_name']}"

    @property
    def error(self) -> str:
        return str(self.status["zookeeper_exception"])

    @property
    def error_code(self) -> int | None:
        found = re.match(r"Code: ([0-9]{1,9})\b", self.error)
        return int(found[1]) if found else None

    @property
    def is_complete(self) -> bool:
        """Whether the database's settings and tables, and all places that can hold rows, were read."""
        needed = {"databases", "tables", "detached_tables", "parts", "detached_parts", "distribution_queue"}
        return needed <= self.report.rows.keys()

    @property
    def settings(self) -> dict[str, str]:
        """The values are SQL literals."""
        engines = (
            row["engine_full"] for row in self.report.rows.get("databases", ()) if row["name"] == self.database
        )
        return settings_of(next(engines, ""))

    def rows(self, system_table: str, suffix: str = "") -> list[Row]:
        return [row for row in self.report.rows.get(system_table, ()) if row["database"] == self.database + suffix]

    def only_copies(self, peers: Iterable[DatabaseServer]) -> list[str]:
        """Return the tables that may have rows here which none of `peers` has."""
        copies = [state for peer in peers if peer is not self for state in peer.writable.values()]
        names = {row["table"] for row in (*self.rows("detached_tables"), *self.rows("detached_parts"))}
        names |= {
            row["table"] for row in self.rows("distribution_queue") if row["data_files"] + row["broken_data_files"]
        }
        for table in filter(may_have_rows, self.rows("tables")):
            own = self.writable.get(table["name"])
            path = own and own.status["zookeeper_path"]
            replicas = [state for state in copies if state.status["zookeeper_path"] == path]
            if not (own and replicas and have_parts(replicas, _active_parts(own))):
                names.add(table["name"])
        return sorted(names)

    @cached_property
    def writable(self) -> dict[str, ServerState]:
        """The replicated tables by name. The parts of a read-only one may differ from their namesakes."""
        return {
            state.table_name[1]: state
            for state in server_states(self.report)
            if state.table_name[0] == self.database and state.parts is not None and not state.status["is_readonly"]
        }


def replicated_databases(report: ServerReport) -> set[str]:
    """Return the names of a server's Replicated databases. Releases before 25.8 have no system.database_replicas."""
    names = {row["name"] for row in report.rows.get("databases", ()) if row["engine_full"].startswith("Replicated")}
    return names | {row["database"] for row in report.rows.get("database_replicas", ())}


def may_replicate_ddl(snapshot: Snapshot, database: str) -> bool:
    """Return whether a database may be Replicated. Only the servers know its engine."""
    listed = [server.rows["database_replicas"] for server in snapshot.servers if "database_replicas" in server.rows]
    if any(row["database"] == database for rows in listed for row in rows):
        return True
    return not listed and bool(snapshot.paths(Structure.DATABASE))


def may_have_rows(table: Row) -> bool:
    return table["engine"] not in _WITHOUT_ROWS and table["total_rows"] != 0


def have_parts(replicas: Iterable[ServerState], names: Iterable[str]) -> bool:
    held = {part for state in replicas for name in _active_parts(state) if (part := decode_part(name))}
    return all(part and any(other.contains(part) for other in held) for part in set(map(decode_part, names)) - held)


def _active_parts(state: ServerState) -> list[str]:
    return [row["name"] for row in (state.parts or {}).values() if row["active"] and row["rows"]]
