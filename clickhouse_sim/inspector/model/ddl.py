"""The distributed DDL queue and the logs of Replicated databases. Times are Unix seconds.

ClickHouse: DDLTask.cpp (`DDLLogEntry`), DDLWorker.cpp and DatabaseReplicatedWorker.cpp.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from itertools import product
from urllib.parse import unquote

from clickhouse_sim.inspector.model.database_servers import DatabaseServer
from clickhouse_sim.inspector.model.hosts import macros, report_of
from clickhouse_sim.inspector.sources.discovery import is_below
from clickhouse_sim.inspector.sources.secrets import unescaped
from clickhouse_sim.inspector.sources.selection import is_selected_database
from clickhouse_sim.inspector.sources.snapshot import (
    Node,
    Row,
    ServerReport,
    Snapshot,
    Structure,
    child_of,
    name_of,
    parent_of,
)
from clickhouse_sim.inspector.syntax import leading_name, words
from replica.api.errors import CannotParseText
from replica.cluster.ddl_queue.entry import TASK, DdlEntry

_KINDS = ("TABLE", "DATABASE", "DICTIONARY", "VIEW", "MATERIALIZED VIEW", "USER", "ROLE", "FUNCTION")
_CHANGES = ("ALTER TABLE", "OPTIMIZE TABLE", "TRUNCATE TABLE", "DELETE FROM")
_REMOVALS = ("DROP ", "DETACH ", "RENAME ", "EXCHANGE ")
_FORCED_RECOVERY = "42"  # the digest with which a replica marks itself as lost


@dataclass(frozen=True, slots=True)
class Status:
    """How a host finished a task. `code` is 0 for success, and None if it cannot be read."""

    code: int | None
    message: str
    time: float
    zxid: int


@dataclass(slots=True)
class Task:
    """One `query-N` znode. `query` has no credentials, and `problem` says why the task could not be decoded.

    `active` has the time at which each host started. `replicated` has the hosts of the shards in which one replica
    has executed the statement for all, and `unreplicated` of those in which it failed on that replica; the
    others then report success. `is_complete` is false if some of this is unknown.
    """

    name: str
    time: float
    zxid: int
    query: str = ""
    hosts: list[str] = field(default_factory=list)
    initiator: str = ""
    problem: str = ""
    active: dict[str, float] = field(default_factory=dict)
    finished: dict[str, Status] = field(default_factory=dict)
    replicated: set[str] = field(default_factory=set)
    unreplicated: set[str] = field(default_factory=set)
    children: list[str] = field(default_factory=list)
    is_complete: bool = True

    @property
    def number(self) -> int:
        return int(self.name.removeprefix("query-"))

    @property
    def target(self) -> tuple[str, str, str] | None:
        """The verb, the kind of object and its name, for CREATE and DROP."""
        for verb, kind in product(("CREATE", "DROP"), _KINDS):
            if name := self._name_after(f"{verb} {kind}"):
                return verb, kind, name
        return None

    @property
    def changed_table(self) -> str:
        """The [db.]name of a statement that can wait for the table's replicas, or ""."""
        return next(filter(None, map(self._name_after, _CHANGES)), "")

    def _name_after(self, keywords: str) -> str:
        for beginning in (f"{keywords} IF NOT EXISTS ", f"{keywords} IF EXISTS ", f"{keywords} "):
            if self.query.startswith(beginning):
                return ".".join(leading_name(self.query.removeprefix(beginning))[0])
        return ""


@dataclass(slots=True)
class DdlLog:
    """`gaps` has the paths that could not be read, each with the reason."""

    path: str
    tasks: list[Task] = field(default_factory=list)
    gaps: dict[str, str] = field(default_factory=dict)


@dataclass(slots=True)
class DdlQueue(DdlLog):
    """Hosts are named host:port. `connected` says whether each has a session; old ClickHouse omits it."""

    connected: dict[str, bool] = field(default_factory=dict)

    @property
    def hosts(self) -> list[str]:
        return sorted({host for task in self.tasks for host in task.hosts})


@dataclass(slots=True)
class DatabaseReplica:
    """`name` is shard|replica, and `moved` is when `log_ptr` last changed. None means unknown.

    Remedies call its server `host`. `member` is that server's report, even if it does not have the database.
    """

    name: str
    is_active: bool | None
    log_ptr: int | None
    moved: float
    is_dropped: bool
    is_marked_lost: bool
    host: str = ""
    server: DatabaseServer | None = None
    member: ServerReport | None = None

    @property
    def names(self) -> tuple[str, ...]:
        return self.name, self.host, self.name.rpartition("|")[2]

    @property
    def is_running(self) -> bool:
        return bool(self.is_active or self.server or (self.member and self.member.rows))


@dataclass(slots=True)
class Database(DdlLog):
    """`moved` is when `max_log_ptr` last changed. `unregistered` replicas are known only to their servers.

    `stored_tables` has the names below `metadata`. It is None if the database has no znodes, or they were not read.
    """

    max_log_ptr: int | None = None
    moved: float = 0
    logs_to_keep: int | None = None
    replicas: list[DatabaseReplica] = field(default_factory=list)
    unregistered: list[DatabaseReplica] = field(default_factory=list)
    name: str = ""
    stored_tables: set[str] | None = None

    @property
    def all_replicas(self) -> list[DatabaseReplica]:
        return [*self.replicas, *self.unregistered]

    @property
    def dropped(self) -> list[DatabaseReplica]:
        """Those that have lost their znodes. A replica that joined after the znodes were read is read-only too."""
        servers = ((replica, replica.server) for replica in self.unregistered if replica.server and not self.gaps)
        return [
            replica
            for replica, server in servers
            if server.status["is_readonly"] and (server.error or not server.status["total_replicas"])
            if not self.registration_of(replica)
        ]

    @property
    def unknown_tables(self) -> list[str]:
        """The tables of dropped replicas that the znodes do not have, although no statement has removed them."""
        is_trimmed = any(task.number > 1 for task in self.tasks[:1])
        if self.stored_tables is None or (self.replicas and is_trimmed):
            return []
        names = {row["name"] for each in self.dropped if each.server for row in each.server.rows("tables")}
        # The inner table of a view goes with it.
        unknown = sorted(name for name in names - self.stored_tables if not name.startswith(".inner"))
        removed = {word for task in self.tasks if task.query.startswith(_REMOVALS) for word in words(task.query)}
        return [name for name in unknown if name not in removed]

    def registration_of(self, replica: DatabaseReplica) -> DatabaseReplica | None:
        """Return the replica that the server of an unregistered one has registered under another name."""
        unused = (other for other in self.replicas if not (other.server or other.is_dropped))
        return next(
            (other for other in unused if other.member is replica.member and other.name != replica.name), None
        )

    def definition_on(self, report: ServerReport) -> Row | None:
        """Return the database's row in system.databases of a server."""
        names = {each.server.database for each in self.all_replicas if each.server and each.member is report}
        rows = report.rows.get("databases", ())
        return next((row for row in rows if row["name"] in names or f"('{self.path}'," in row["engine_full"]), None)

    def named(self, name: str) -> list[DatabaseReplica]:
        """Find replicas by shard|replica or host, or failing that by the name without the shard."""
        exact = [replica for replica in self.all_replicas if name in (replica.name, replica.host)]
        return exact or [replica for replica in self.all_replicas if name in replica.names]

    def pending(self, replica: DatabaseReplica) -> list[Task]:
        """Replicas skip entries that were rolled back or have no query, without moving their pointers."""
        return [
            task
            for task in self.tasks
            if replica.log_ptr is not None
            and task.number > replica.log_ptr
            and replica.name not in task.finished
            and (task.query or task.problem)
            and (task.finished or not {"committed", "try"}.isdisjoint(task.children))
        ]


def decode_queues(snapshot: Snapshot) -> list[DdlQueue]:
    queues = [DdlQueue(path) for path in snapshot.ddl_logs if snapshot.structures[path] is Structure.DDL_QUEUE]
    for queue in queues:
        queue.tasks = _Decoder(snapshot, queue).tasks(queue.path)
        hosts = child_of(parent_of(queue.path), "replicas")
        for name in snapshot.nodes.get(hosts, Node()).children:
            if not (node := snapshot.nodes[f"{hosts}/{name}"]).gap:
                queue.connected[unquote(name)] = "active" in node.children
    return queues


def decode_databases(snapshot: Snapshot) -> list[Database]:
    found = [Database(path) for path in snapshot.ddl_logs if snapshot.structures[path] is Structure.DATABASE]
    for database in found:
        decoder, root = _Decoder(snapshot, database), database.path.rstrip("/")
        database.tasks = decoder.tasks(f"{root}/log")
        database.replicas = [decoder.replica(path) for path in decoder.children(f"{root}/replicas")]
        if database.replicas:
            database.max_log_ptr = decoder.number(f"{root}/max_log_ptr")
            database.logs_to_keep = decoder.number(f"{root}/logs_to_keep")
            database.moved = decoder.node(f"{root}/max_log_ptr").stat.mtime / 1000
        database.stored_tables = _stored_tables(snapshot, root)
        database.name = snapshot.nodes.get(f"{root}/first_replica_database_name", Node()).text
    servers = [
        DatabaseServer(report, row) for report in snapshot.servers for row in report.rows.get("database_replicas", ())
    ]
    for server in sorted(servers, key=lambda server: server.status["is_readonly"]):
        _attach(server, found, snapshot)
    for database in found:
        hosts = [replica.host for replica in database.all_replicas]
        for replica in database.all_replicas:
            replica.member = replica.server.report if replica.server else _member(snapshot, replica)
            if replica.member and replica.member.is_down:
                replica.is_active = False  # its session has yet to expire
            if not replica.host or hosts.count(replica.host) > 1:
                replica.host = replica.name
    return found


def _stored_tables(snapshot: Snapshot, root: str) -> set[str] | None:
    """Snapshots of older chsim lack the names. There are none while the log is at its first, empty entry."""
    metadata = snapshot.node(f"{root}/metadata") or Node()
    if not metadata.gap:
        return set(map(unquote, metadata.children))
    return set() if snapshot.nodes.get(f"{root}/max_log_ptr", Node()).text == "1" else None


def _member(snapshot: Snapshot, replica: DatabaseReplica) -> ServerReport | None:
    shard, _, name = replica.name.partition("|")
    expected = {"shard": shard, "replica": name}.items()
    namesakes = [report for report in snapshot.servers if expected <= macros(report).items()]
    return report_of(snapshot, replica.host) or (namesakes[0] if len(namesakes) == 1 else None)


def _attach(server: DatabaseServer, databases: list[Database], snapshot: Snapshot) -> None:
    """Link a server with its replica, or list it as unregistered. Add its database if that has no znodes."""
    path = server.status["zookeeper_path"]
    database = _database_of(server, databases)
    if database is None:
        if not is_selected_database(snapshot, server.status):
            return
        database = Database(path)
        databases.append(database)
        if any(is_below(path, prefix) for prefix in snapshot.unsearched):  # its znodes may exist
            database.gaps[path] = "it could not be searched"
    database.name = database.name or server.database
    replica = next((other for other in database.replicas if other.name == server.replica), None)
    if replica and not replica.server:
        replica.server = server
    elif not (replica and replica.server and replica.server.status["is_readonly"] == server.status["is_readonly"]):
        database.unregistered.append(
            DatabaseReplica(server.replica, False, None, 0, False, False, server.report.name, server)
        )


def _database_of(server: DatabaseServer, databases: list[Database]) -> Database | None:
    """Find the server's znodes. The paths differ by a prefix if it uses another chroot than the inspector."""
    path = server.status["zookeeper_path"]
    for database in databases:
        if database.path == path:
            return database
    own_paths = {row["zookeeper_path"] for row in server.report.rows["database_replicas"]}
    for database in databases:
        differs_by_prefix = database.path.endswith(path) or path.endswith(database.path)
        if differs_by_prefix and database.path not in own_paths and database.named(server.replica):
            return database
    return None


class _Decoder:
    def __init__(self, snapshot: Snapshot, log: DdlLog) -> None:
        self._snapshot = snapshot
        self._gaps = log.gaps

    def tasks(self, path: str) -> list[Task]:
        return [self._task(each) for each in self.children(path) if TASK.fullmatch(name_of(each))]

    def replica(self, path: str) -> DatabaseReplica:
        node = self.node(path)
        is_active = "active" in node.children or (None if node.gap else False)
        is_dropped = node.text == "DROPPED"
        log_ptr = None if is_dropped else self.number(f"{path}/log_ptr")
        moved = (node if is_dropped else self.node(f"{path}/log_ptr")).stat.mtime / 1000
        is_marked_lost = self.node(f"{path}/digest").text == _FORCED_RECOVERY
        host = unquote(node.text.partition(":")[0]) if ":" in node.text else ""
        return DatabaseReplica(name_of(path), is_active, log_ptr, moved, is_dropped, is_marked_lost, host)

    def number(self, path: str) -> int | None:
        node = self.node(path)
        if re.fullmatch(r"[0-9]{1,20}", node.text):
            return int(node.text)
        if not node.gap:
            self._gaps[path] = "it does not exist" if node.data is None else f"unknown format: {node.text[:60]!r}"
        return None

    def children(self, path: str) -> list[str]:
        return [child_of(path, name) for name in self.node(path).children]

    def node(self, path: str) -> Node:
        node = self._snapshot.node(path) or Node()
        if node.gap:
            while path not in self._snapshot.nodes:
                path = parent_of(path)
            self._gaps[path] = node.gap
        return node

    def _task(self, path: str) -> Task:
        gaps, node = len(self._gaps), self.node(path)
        task = Task(name_of(path), node.stat.ctime / 1000, node.stat.czxid, children=node.children)
        try:
            entry = DdlEntry.from_text(node.text)
            task.query, task.initiator, task.hosts = entry.query.strip(), entry.initiator, list(entry.hosts)
        except CannotParseText as error:
            task.problem = "" if node.data is None else error.message
        for each in self.children(f"{path}/active"):
            task.active[unquote(name_of(each))] = self.node(each).stat.ctime / 1000
        for each in self.children(f"{path}/finished"):
            task.finished[unquote(name_of(each))] = self._status(each)
        for shard in self.children(f"{path}/shards"):
            if "executed" in self.node(shard).children:
                hosts = set(map(unquote, name_of(shard).split(",")))
                executor = unquote(self.node(f"{shard}/executed").text)
                if executor in task.finished and task.finished[executor].code:
                    task.unreplicated |= hosts
                else:
                    task.replicated |= hosts
        task.is_complete = len(self._gaps) == gaps
        return task

    def _status(self, path: str) -> Status:
        node = self.node(path)
        code, _, message = node.text.partition("\n")
        if not (is_number := re.fullmatch(r"-?[0-9]{1,10}", code)) and not node.gap:
            self._gaps[path] = "unknown format"
        return Status(int(code) if is_number else None, unescaped(message), node.stat.ctime / 1000, node.stat.czxid)
