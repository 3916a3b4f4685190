"""Watches, and the events that a change triggers.

Data watches are set by reading a node's data or existence, and child watches by listing it. Both fire once. A
persistent watch acts as both and stays set. A recursive watch is a persistent data watch on a whole subtree.
A watcher is a connection's number, and gets one event per change even if several of its watches match.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import TypeVar

from coordinator.core.requests import Event, EventKind
from coordinator.core.tree import Change, DataSet, NodeCreated, NodeDeleted
from coordinator.primitives.acl import Acl, Identity, Permission, permits
from coordinator.primitives.paths import ROOT, parent_path

K = TypeVar("K")
V = TypeVar("V")
Notification = tuple[int, Event]  # who, what


class WatchTable:
    """The watches of one kind."""

    def __init__(self) -> None:
        self._watchers: dict[str, dict[int, None]] = {}
        self.watched = self._watchers.keys()
        self._paths: dict[int, dict[str, None]] = {}

    def add(self, watcher: int, path: str) -> None:
        self._watchers.setdefault(path, {})[watcher] = None
        self._paths.setdefault(watcher, {})[path] = None

    def holds(self, watcher: int, path: str) -> bool:
        return watcher in self._watchers.get(path, ())

    def __bool__(self) -> bool:
        return bool(self._watchers)

    def watchers(self, path: str) -> Collection[int]:
        return self._watchers.get(path, ())

    def take(self, path: str) -> list[int]:
        """The watchers of a path, whose watches are spent by this."""
        watchers = list(self._watchers.pop(path, ()))
        for watcher in watchers:
            _discard(self._paths, watcher, path)
        return watchers

    def remove(self, watcher: int, path: str) -> None:
        _discard(self._watchers, path, watcher)
        _discard(self._paths, watcher, path)

    def forget(self, watcher: int) -> None:
        """The watcher is gone, and all its watches with it."""
        for path in list(self._paths.get(watcher, ())):
            self.remove(watcher, path)

    def paths_by_watcher(self) -> dict[int, list[str]]:
        return {watcher: list(paths) for watcher, paths in sorted(self._paths.items())}


class Watches:
    """All watches of one server.

    `acl_of` returns an existing node's ACL and `identities_of` a watcher's identities. Setting a persistent watch
    needs no permission, so READ is checked for each event.
    """

    def __init__(
        self,
        acl_of: Callable[[str], Sequence[Acl]] = lambda path: (),
        identities_of: Callable[[int], Sequence[Identity]] = lambda watcher: (),
    ) -> None:
        self.data = WatchTable()
        self.child = WatchTable()
        self.persistent_data = WatchTable()
        self.persistent_child = WatchTable()
        self.recursive_data = WatchTable()
        self.recursive_child = WatchTable()  # ZooKeeper 3.8 lets a client remove either half of a watch
        self.data_tables = (self.data, self.persistent_data, self.recursive_data)
        self.child_tables = (self.child, self.persistent_child, self.recursive_child)
        self.tables = self.data_tables + self.child_tables
        self._persistently_watched = [each.watched for each in self.tables if each not in (self.data, self.child)]
        self._acl_of = acl_of
        self._identities_of = identities_of

    def add_persistent(self, watcher: int, path: str, *, recursive: bool) -> None:
        (self.recursive_data if recursive else self.persistent_data).add(watcher, path)
        (self.recursive_child if recursive else self.persistent_child).add(watcher, path)

    def fire(self, changes: Sequence[Change]) -> list[Notification]:
        """Return the events of an applied transaction in delivery order, and remove the one-shot watches."""
        any_persistent = any(self._persistently_watched)
        data, child = self.data.watched, self.child.watched
        for change in changes:
            path = change.path
            if any_persistent or path in data or (child and (path in child or parent_path(path) in child)):
                return self._notifications(changes, any_persistent)
        return []

    def _notifications(self, changes: Sequence[Change], any_persistent: bool) -> list[Notification]:
        notifications: list[Notification] = []
        # The ACLs of nodes that the rest of the transaction deletes, the next deletion last.
        deleted: dict[str, list[Sequence[Acl]]] = {}
        for change in reversed(changes):
            if isinstance(change, NodeDeleted):
                deleted.setdefault(change.path, []).append(change.acl)

        def notify(kind: EventKind, path: str, watchers: list[int]) -> None:
            if any_persistent and (persistent := self._persistent_watchers(kind, path)):
                acl = deleted[path][-1] if deleted.get(path) else self._acl_of(path)
                watchers += (each for each in persistent if permits(acl, Permission.READ, self._identities_of(each)))
            if watchers:
                event = Event(kind, path)
                notifications.extend((watcher, event) for watcher in dict.fromkeys(watchers))

        for change in changes:
            match change:
                case NodeCreated(path, fires_own_watch=True):
                    notify(EventKind.CREATED, path, self.data.take(path))
                case NodeDeleted(path):
                    notify(EventKind.DELETED, path, self.data.take(path) + self.child.take(path))
                    deleted[path].pop()
                case DataSet(path):
                    notify(EventKind.DATA_CHANGED, path, self.data.take(path))
            if isinstance(change, NodeCreated | NodeDeleted):
                parent = parent_path(change.path)
                notify(EventKind.CHILDREN_CHANGED, parent, self.child.take(parent))
        return notifications

    def forget(self, watcher: int) -> None:
        for table in self.tables:
            table.forget(watcher)

    def _persistent_watchers(self, kind: EventKind, path: str) -> list[int]:
        if kind is EventKind.CHILDREN_CHANGED:
            return [*self.persistent_child.watchers(path)]
        ancestry = [path]
        while ancestry[-1] != ROOT:
            ancestry.append(parent_path(ancestry[-1]))
        halves = [(self.persistent_data, self.recursive_data)]
        if kind is EventKind.DELETED:
            halves.append((self.persistent_child, self.recursive_child))
        found: list[int] = []
        for exact, recursive in halves:
            found += exact.watchers(path)
            for ancestor in ancestry:
                found += recursive.watchers(ancestor)
        return found


def _discard(table: dict[K, dict[V, None]], key: K, member: V) -> None:
    members = table.get(key)
    if members is not None:
        members.pop(member, None)
        if not members:
            del table[key]
