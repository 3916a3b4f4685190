"""Servers that look for their znodes in the wrong place, because a macro in the path or replica name has changed.

Such a server finds no znodes, or those of another replica. Its errors then suggest SYSTEM RESTORE REPLICA or
force_restore_data, and both would take its rows out of the table.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import starmap

from clickhouse_sim.inspector.diagnosis.findings import Disaster, Finding, Severity
from clickhouse_sim.inspector.diagnosis.remedies.steps import Step, Type
from clickhouse_sim.inspector.diagnosis.remedies.templates import advice
from clickhouse_sim.inspector.model.ddl import Database
from clickhouse_sim.inspector.model.hosts import macros
from clickhouse_sim.inspector.model.ownership import definition_on, is_owner, is_taken_by_mistake, macros_for
from clickhouse_sim.inspector.model.table import Replica, Table
from clickhouse_sim.inspector.sources.discovery import TableName
from clickhouse_sim.inspector.sources.snapshot import Row, ServerReport, Snapshot, name_of
from replica.protocol.plurals import listed

MISMATCH = "macro-mismatch"

_IGNORED = "ignored_"


@dataclass(frozen=True, slots=True)
class Mismatch:
    """A server uses the path and replica name `used` instead of `registered`, which the macros `right` would give.

    `table` is None for a Replicated database. `doubt` is the registered address if the server may be another one.
    `ignored` has the directories in detached/ of the registered parts that the server has taken for unexpected.
    """

    server: str
    table: TableName | None
    registered: tuple[str, str]
    used: tuple[str, str]
    right: dict[str, str]
    doubt: str = ""
    ignored: tuple[str, ...] = ()

    @property
    def evidence(self) -> str:
        subject = ".".join(self.table) if self.table else "the database"
        used, registered = ("/replicas/".join(place) for place in (self.used, self.registered))
        text = f"On {self.server}, {subject} is read-only, and its macros lead to {used}."
        if self.doubt:
            return f"{text} It may be the server that registered {registered} from {self.doubt}."
        return f"{text} But that server registered {registered}."

    def values(self, others: Sequence[Mismatch] = ()) -> dict[str, object]:
        """Return those of one remedy for this and `others` of the same server."""
        tables = [(each.table, each.ignored) for each in (self, *others) if each.table]
        right = {name: value for each in (*others, self) for name, value in each.right.items()}
        return {
            "server": self.server,
            "macros": listed(f"{name} to {value}" for name, value in right.items()),
            "is_certain": not self.doubt or None,
            "address": self.doubt,
            "restarts": [Step(Type.RESTART_REPLICA, self.server, table) for table, _ in tables],
            "restores": [Step(Type.RESTORE_REPLICA, self.server, table) for table, _ in tables],
            "renames": [
                Step(Type.RETURN_DETACHED, self.server, table, name, name.removeprefix(_IGNORED))
                for table, names in tables
                for name in names
            ],
        }

    def finding(self, others: Sequence[Mismatch] = ()) -> Finding:
        evidence = self.evidence
        if names := listed(".".join(other.table) for other in others if other.table):
            evidence += f" The same holds for {names}."
        path, replica = self.registered
        help_ = advice(MISMATCH, None, path, replica, **self.values(others))
        return Finding(Severity.ERROR, MISMATCH, ".".join(self.table or ()), path, replica, evidence, help_)


def mismatch_of(table: Table, replica: Replica) -> Mismatch | None:
    """Return the server that has registered the replica and now uses another, if there is one."""
    if replica.server and not is_taken_by_mistake(table, replica):
        return None
    found = (
        _mismatch(table, replica, report, row)
        for report in table.snapshot.servers
        if not (replica.server and replica.server.server == report.name)
        for row in report.rows.get("replicas", ())
        if row["is_readonly"] and (row["database"], row["table"]) == replica.table_name
    )
    return min(filter(None, found), key=lambda mismatch: mismatch.doubt, default=None)


def table_mismatches(snapshot: Snapshot, tables: Iterable[Table]) -> list[Mismatch]:
    """Return at most one for each table of a server. A certain one goes before the doubtful ones."""
    rows = (row for report in snapshot.servers for row in report.rows.get("replicas", ()))
    names = {(row["database"], row["table"]) for row in rows if row["is_readonly"]}
    suspects = ((table, replica) for table in tables for replica in table.replicas if replica.table_name in names)
    found = filter(None, starmap(mismatch_of, suspects))
    best: dict[tuple[str, TableName | None], Mismatch] = {}
    for mismatch in sorted(found, key=lambda mismatch: bool(mismatch.doubt)):
        best.setdefault((mismatch.server, mismatch.table), mismatch)
    return list(best.values())


def database_mismatches(databases: Iterable[Database]) -> Iterator[Mismatch]:
    for database in databases:
        for replica in database.unregistered:
            if (own := database.registration_of(replica)) and replica.member:
                names = zip(("shard", "replica"), own.name.split("|"), replica.name.split("|"), strict=False)
                right = {macro: value for macro, value, used in names if value != used}
                places = (database.path, own.name), (database.path, replica.name)
                yield Mismatch(replica.member.name, None, *places, right)


def by_server(mismatches: Iterable[Mismatch]) -> Iterator[Disaster]:
    """Yield one finding for all the tables and databases of a server."""
    groups: dict[str, list[Mismatch]] = defaultdict(list)
    for mismatch in mismatches:
        groups[mismatch.server].append(mismatch)
    registered = {each.registered for group in groups.values() for each in group}  # two servers can be swapped
    for group in groups.values():
        places = {each.registered for each in group} | ({each.used for each in group} - registered)
        yield Disaster(group[0].finding(group[1:]), places)


def _mismatch(table: Table, replica: Replica, report: ServerReport, status: Row) -> Mismatch | None:
    snapshot, name = table.snapshot, (status["database"], status["table"])
    used = status["zookeeper_path"].rstrip("/"), status["replica_name"]
    used_path = "/replicas/".join(used)
    is_own = is_owner(snapshot, replica.path, report, name)
    if is_own is False or replica.path.endswith(used_path):
        return None
    if is_own is None and (replica.server or replica.is_active is not False):
        return None
    # A registration under an earlier name is no reason to leave a good one. A chroot adds a prefix to the path.
    for path in (f"{path}/replicas/{used[1]}" for path in snapshot.tables if path.endswith(used[0])):
        owns_used = is_owner(snapshot, path, report, name) if path in snapshot.nodes else False
        if owns_used or owns_used is is_own:
            return None
    definition = definition_on(report, name)
    present = macros_for(definition, used_path) | macros(report)
    right = {
        macro: value for macro, value in macros_for(definition, replica.path).items() if present.get(macro) != value
    }
    host = table.host(replica)
    address = f"{host.host}:{host.tcp_port}" if host else "an unknown address"
    doubt = "" if is_own else address
    ignored = _ignored_parts(replica, report)
    return Mismatch(report.name, name, (table.path, replica.name), used, right, doubt, ignored) if right else None


def _ignored_parts(replica: Replica, report: ServerReport) -> tuple[str, ...]:
    """With the right macros, the server would find them missing, and might replace them by empty parts."""

    def names(system_table: str) -> set[str]:
        rows = report.rows.get(system_table, ())
        return {row["name"] for row in rows if (row["database"], row["table"]) == replica.table_name}

    missing = {name_of(replica.registered[part]) for part in replica.parts} - names("parts")
    return tuple(sorted({_IGNORED + name for name in missing} & names("detached_parts")))
