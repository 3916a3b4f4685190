"""The znodes and system table rows of a cluster at one time, including what could not be read."""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any

from coordinator.api import Stat

NO_STAT = Stat(0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0)
NOT_RECORDED = "not in the snapshot"
RENAMED = "a table was renamed or replaced during the query"

_AUXILIARY = re.compile(r"([\w-]+):(/.*)?", re.DOTALL)
_SEQUENTIAL = re.compile(r"[0-9]{10}\Z")
_OF_REPLICA = re.compile(r"/replicas/[^/]+(/metadata_version|/columns)?$")

Row = dict[str, Any]


class Structure(StrEnum):
    """What a subtree other than a replicated table holds. Snapshots store these values."""

    DDL_QUEUE = "ddl-queue"
    DDL_HOSTS = "ddl-hosts"  # the sessions of the queue's workers
    DATABASE = "replicated-database"
    ZERO_COPY = "zero-copy-locks"  # those of one disk type, by table_shared_id
    OBJECT_QUEUE = "object-storage-queue"
    KEEPER_MAP = "keeper-map"
    SHARED_MERGE_TREE = "shared-merge-tree"
    OTHER = "other"


@dataclass(slots=True)
class Node:
    """`data` is None if it was not read. If `gap` is set, it says why `children` may be incomplete."""

    data: bytes | None = None
    stat: Stat = NO_STAT
    children: list[str] = field(default_factory=list)
    gap: str = ""

    @property
    def text(self) -> str:
        return (self.data or b"").decode("utf-8", "backslashreplace")

    @property
    def next_number(self) -> int:
        """The sequence number that the next child will get, if no child was ever set.

        cversion counts creations and deletions. A Keeper that was converted from ZooKeeper lacks the deletions before
        that, so the result can be too low, but it is above the number of every child.
        """
        numbers = (int(name[-10:]) for name in self.children if _SEQUENTIAL.search(name))
        return max((self.stat.cversion + self.stat.num_children) // 2, max(numbers, default=-1) + 1)


@dataclass(frozen=True, slots=True)
class ServerReport:
    """One server's rows by system table, or the error that prevented reading them.

    `unread` has the system tables that exist but could not be read, each with the reason. `on_disk` has the tables
    that a stopped member of the local cluster will attach, each with `database`, `table` and `parts`. `verified`
    has the parts whose checksums were verified, each with `database`, `table`, `name` and `is_damaged`.
    `not_loaded` has the tables that the server failed to load, each with `database`, `table`, `error` and the
    server's macro `replica`. ClickHouse then refuses to list its other tables, so the report has an error too.
    """

    name: str
    rows: dict[str, list[Row]] = field(default_factory=dict)
    error: str = ""
    is_down: bool = False  # known only for members of the local cluster
    unread: dict[str, str] = field(default_factory=dict)
    on_disk: list[Row] = field(default_factory=list)
    verified: list[Row] = field(default_factory=list)
    not_loaded: list[Row] = field(default_factory=list)
    too_large: list[str] | None = None  # the names that were left out of system.parts_columns, if that is recorded


@dataclass(slots=True)
class Snapshot:
    """Ages count from `time`, in Unix seconds. For a file without a time, it is estimated by the last change.

    `scope` is the table name or path that was selected. `unsearched` has the paths that may hide more tables, each
    with the reason. `structures` has everything else that was seen, and `ddl_logs` those of its DDL queues and
    Replicated databases that are selected. `is_partial` marks a file that may omit structures without a trace.
    With `is_from_sql`, the znodes were read through a server, and every other server should have been read too.

    `changed` has, sorted, the paths of the differences that were gone when they were read again: parts, and a
    replica's `log_pointer`, `metadata_version` or `columns`. A replica's own path means that its parts cannot be
    compared.
    """

    time: float
    nodes: dict[str, Node] = field(default_factory=dict)
    tables: list[str] = field(default_factory=list)
    servers: list[ServerReport] = field(default_factory=list)
    unsearched: dict[str, str] = field(default_factory=dict)
    scope: str = ""
    is_time_estimated: bool = False
    structures: dict[str, Structure] = field(default_factory=dict)
    ddl_logs: list[str] = field(default_factory=list)
    is_partial: bool = False
    changed: list[str] | None = None  # None if the znodes were read only once
    unsettled: list[str] = field(default_factory=list)  # the result of `unsettled_znodes`
    newer: list[str] = field(default_factory=list)  # the changing tables that were created after the first read
    is_from_sql: bool = False
    other_logs: list[str] = field(default_factory=list)  # read only for their pending statements; not stored
    targets: set[tuple[str, str]] = field(default_factory=set)  # the result of `named_targets`; not stored

    def paths(self, structure: Structure) -> list[str]:
        return [path for path, found in self.structures.items() if found is structure]

    def is_unsettled(self, table: str, replica: str = "") -> bool:
        """Whether the replica, or else any replica of the table, was created, dropped or started during the read."""
        return (child_of(table, f"replicas/{replica}") if replica else table) in self.unsettled

    @property
    def busy_tables(self) -> set[str]:
        """The paths of the tables that changed during the read in a way that leaves a check without an answer."""
        found = set(self.unsettled)
        for path in self.changed or ():
            parts = self.nodes.get(f"{path}/parts")
            is_restarted = parts is not None and not parts.gap  # otherwise its parts are unreadable
            if is_restarted or name_of(path) in ("metadata_version", "columns"):
                found.add(path)
        return {_OF_REPLICA.sub("", path) or "/" for path in found}.difference(self.newer)

    @property
    def named_database(self) -> str | None:
        """The scope, if it is the name of a Replicated database, which may have lost its znodes."""
        name = self.scope.strip('`"')
        rows = (row for server in self.servers for row in server.rows.get("database_replicas", ()))
        if not self.scope or is_path(self.scope):
            return None
        return name if self.ddl_logs or any(row["database"] == name for row in rows) else None

    def zero_copy_paths(self, table: str) -> list[str]:
        """Return the directories that can hold the table's zero-copy locks, which are outside of it."""
        shared_id = self.nodes.get(child_of(table, "table_shared_id"), Node()).text
        is_name = shared_id.replace("-", "").isalnum()
        return [child_of(root, shared_id) for root in self.paths(Structure.ZERO_COPY)] if is_name else []

    def node(self, path: str) -> Node | None:
        """Return None only if the znode is known not to exist, and a node without data if that is unknown."""
        if found := self.nodes.get(path):
            return found
        while not is_root(path):
            path = parent_of(path)
            if ancestor := self.nodes.get(path):
                return Node(gap=ancestor.gap) if ancestor.gap else None
        return Node(gap=NOT_RECORDED)

    def link(self) -> None:
        """Derive each node's children from the paths, adding placeholders for missing ancestors."""
        for node in self.nodes.values():
            node.children = []
        pending = list(self.nodes)
        for path in pending:
            if not is_root(path):
                parent = parent_of(path)
                if parent not in self.nodes:
                    self.nodes[parent] = Node(gap=NOT_RECORDED)
                    pending.append(parent)
                self.nodes[parent].children.append(name_of(path))
        for node in self.nodes.values():
            node.children.sort()


def split_keeper(path: str) -> tuple[str, str]:
    """Return the name of an auxiliary Keeper, or "", and the path in it. ClickHouse writes `zk2:/tables/t`."""
    found = _AUXILIARY.fullmatch(path)
    return (found[1], found[2] or "/") if found else ("", path)


def is_path(text: str) -> bool:
    return split_keeper(text)[1].startswith("/")


def is_root(path: str) -> bool:
    """The root of an auxiliary Keeper is its name and a colon."""
    return path == "/" or "/" not in path


def parent_of(path: str) -> str:
    return path.rpartition("/")[0] or "/"


def name_of(path: str) -> str:
    return path.rpartition("/")[2]


def child_of(path: str, name: str) -> str:
    return f"{path.rstrip('/')}/{name}"
