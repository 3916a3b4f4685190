"""The znodes and system table rows of a cluster at one time, including what could not be read."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

from coordinator.api import Stat

NO_STAT = Stat(0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0)
NOT_RECORDED = "not in the snapshot"

Row = dict[str, Any]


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


@dataclass(frozen=True, slots=True)
class ServerReport:
    """One server's rows by system table, or the error that prevented reading them."""

    name: str
    rows: dict[str, list[Row]] = field(default_factory=dict)
    error: str = ""
    is_down: bool = False  # known only for members of the local cluster


@dataclass(slots=True)
class Snapshot:
    """Ages count from `time`, in Unix seconds. For a file without a time, it is estimated by the last change.

    `scope` is the table name or path that was selected. `unsearched` has the paths that may hide more tables, each
    with the reason.
    """

    time: float
    nodes: dict[str, Node] = field(default_factory=dict)
    tables: list[str] = field(default_factory=list)
    servers: list[ServerReport] = field(default_factory=list)
    unsearched: dict[str, str] = field(default_factory=dict)
    scope: str = ""
    is_time_estimated: bool = False

    def node(self, path: str) -> Node | None:
        """Return None only if the znode is known not to exist, and a node without data if that is unknown."""
        if found := self.nodes.get(path):
            return found
        while path != "/":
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
            if path != "/":
                parent = parent_of(path)
                if parent not in self.nodes:
                    self.nodes[parent] = Node(gap=NOT_RECORDED)
                    pending.append(parent)
                self.nodes[parent].children.append(name_of(path))
        for node in self.nodes.values():
            node.children.sort()


def parent_of(path: str) -> str:
    return path.rpartition("/")[0] or "/"


def name_of(path: str) -> str:
    return path.rpartition("/")[2]


def child_of(path: str, name: str) -> str:
    return f"{path.rstrip('/')}/{name}"
