"""The znode tree: what exists, and what a transaction does to it.

Pure: zxids and times come in as arguments. A write is first *decided* (all checks, in ZooKeeper's order) and
becomes a `Change`; changes are then *applied*. The journal stores changes, so recovery and service run the same
code. Nodes are immutable values: undoing a failed multi puts old ones back, and a snapshot is a copy of one dict.

Rules: `Stat` as ZooKeeper keeps it (visible cversion = creates + deletes; a sequence number is the parent's count
of creates, whatever was created); 32-bit counters wrap. `Flavor` lists what ClickHouse Keeper does differently.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import field
from enum import Enum
from typing import NamedTuple
from zlib import crc32

from coordinator.api import ANY_VERSION, Stat
from coordinator.core.codes import CreateFlag, ErrorCode
from coordinator.core.requests import (
    Check,
    CheckNotExists,
    Create,
    Created,
    Delete,
    Done,
    Refused,
    SetAcl,
    SetData,
    WriteOperation,
    WriteResult,
)
from coordinator.primitives import acl as access
from coordinator.primitives.acl import OPEN_TO_ALL, Acl, Identity, Permission
from coordinator.primitives.features import KEEPER_NODES, belongs_to_keeper
from coordinator.primitives.paths import ROOT, is_valid_path, parent_path
from coordinator.primitives.records import record

CONTAINER_OWNER = -(2**63)
"""The `owner` of a container node, as in ZooKeeper's `EphemeralType`. Clients see 0."""

_UNDELETABLE = (ROOT, "/zookeeper", "/zookeeper/quota", "/zookeeper/config")
_from_fields = tuple.__new__  # builds a NamedTuple without a call of its constructor in Python


class Flavor(Enum):
    """Whose rules the service follows. Users get ZooKeeper's; tests and simulations run on both.

    Keeper (KeeperStorage.cpp) differs in these ways, of the ones that docs/reference/keeper.md lists:

    * A set raises the parent's cversion.
    * A deletion leaves the parent's pzxid as it is.
    * Children are listed in the order of a hash.
    * A sequential create does not fire a watch on the new znode's own path.
    * A missing permission fails a multi or a multi-read as a whole, without naming an operation.
    """

    ZOOKEEPER = "zookeeper"
    KEEPER = "keeper"

    @classmethod
    def of_seed(cls, seed: int) -> Flavor:
        """Return Keeper for an even seed. This takes no draw, so a seed has the same choices on both."""
        return cls.ZOOKEEPER if seed % 2 else cls.KEEPER


class Node(NamedTuple):
    """One znode. `creates` counts all children ever created; `owner` is the session of an ephemeral one, else 0.

    `child_sets` counts the sets of children, only as Keeper. Snapshots on disk leave it out.
    """

    data: bytes | None
    acl: tuple[Acl, ...]
    owner: int = 0
    czxid: int = 0
    mzxid: int = 0
    pzxid: int = 0
    ctime: int = 0
    mtime: int = 0
    version: int = 0
    aversion: int = 0
    creates: int = 0
    child_sets: int = 0


class Caller(NamedTuple):
    """On whose behalf a request runs."""

    session_id: int
    identities: tuple[Identity, ...] = ()


# --- changes: what a transaction did ---------------------------------------------------------------------------


@record
class NodeCreated:
    path: str
    data: bytes | None
    acl: tuple[Acl, ...]
    owner: int
    fires_own_watch: bool = field(default=True, compare=False, repr=False)
    """Whether a client that waits for this path is notified. Not stored in the journal."""


@record
class NodeDeleted:
    path: str
    acl: tuple[Acl, ...] = field(default=OPEN_TO_ALL, compare=False, repr=False)
    """Decides which persistent watchers are notified. Not stored in the journal."""


@record
class DataSet:
    path: str
    data: bytes | None


@record
class AclSet:
    path: str
    acl: tuple[Acl, ...]


Change = NodeCreated | NodeDeleted | DataSet | AclSet


class OperationRefused(Exception):
    """The operation at `index` of a transaction was refused, and so nothing was done."""

    def __init__(self, index: int, refusal: Refused) -> None:
        super().__init__(f"operation {index}: {refusal}")
        self.index = index
        self.refusal = refusal


class Tree:
    """All znodes of one service. A new tree takes `default_flavor`, which only `behaving_as` changes."""

    default_flavor = Flavor.ZOOKEEPER

    def __init__(self) -> None:
        self.flavor = self.default_flavor
        self._nodes: dict[str, Node] = {}
        self._children: dict[str, dict[str, None]] = {}
        self._ephemerals: dict[int, dict[str, None]] = {}
        for path in (*_UNDELETABLE, *KEEPER_NODES):
            self._place(path, _builtin_node(path))

    # --- transactions ------------------------------------------------------------------------------------------

    def perform(
        self, operations: Sequence[WriteOperation], caller: Caller, zxid: int, time_ms: int
    ) -> tuple[list[WriteResult], list[Change]]:
        """Run the operations as one transaction, each seeing the effects of those before it.

        Returns a result per operation and the changes made. Raises OperationRefused with the tree as it was.
        """
        results: list[WriteResult] = []
        changes: list[Change] = []
        undo: list[tuple[str, Node | None]] = []
        last = len(operations) - 1  # nothing can fail after it
        for index, operation in enumerate(operations):
            try:
                change = self._decide(operation, caller)
            except Refused as refusal:
                for path, node in reversed(undo):
                    self._place(path, node)
                raise OperationRefused(index, refusal) from None
            if change is not None:
                if index < last:
                    undo.extend(self._before(change))
                self.apply(change, zxid, time_ms)
                changes.append(change)
            results.append(self._result(operation, change))
        return results, changes

    def apply(self, change: Change, zxid: int, time_ms: int) -> None:
        """Apply a validated or replayed change."""
        match change:
            case NodeCreated():
                node = Node(change.data, change.acl, change.owner, zxid, zxid, zxid, time_ms, time_ms)
                self._children_changed(self._place(change.path, node), zxid, 1)
            case NodeDeleted():
                parent = self._place(change.path, None)
                if self.flavor is Flavor.ZOOKEEPER:
                    self._children_changed(parent, zxid, 0)
            case DataSet(path, data):
                node = self._nodes[path]
                self._nodes[path] = node._replace(
                    data=data, mzxid=zxid, mtime=time_ms, version=_int32(node.version + 1)
                )
                if self.flavor is Flavor.KEEPER:
                    above = self._nodes[parent := parent_path(path)]
                    self._nodes[parent] = above._replace(child_sets=above.child_sets + 1)
            case AclSet(path, acl):
                node = self._nodes[path]
                self._nodes[path] = node._replace(acl=acl, aversion=_int32(node.aversion + 1))

    def deletions_at_end(self, session_id: int) -> list[Change]:
        """Return the deletions of a session's ephemeral nodes."""
        return [NodeDeleted(path, self.stored_acl(path)) for path in self._ephemerals.get(session_id, ())]

    def container_deletions(self) -> list[Change]:
        """Return the deletions of containers that have had children and are now empty (`ContainerManager`)."""
        return [
            NodeDeleted(path, self.stored_acl(path))
            for path in self._ephemerals.get(CONTAINER_OWNER, ())
            if self._nodes[path].creates and not self._children[path]
        ]

    # --- reads -------------------------------------------------------------------------------------------------

    def stat(self, path: str) -> Stat:
        """Raises Refused: NO_NODE (BAD_ARGUMENTS for a path with NUL). Needs no permission."""
        if "\0" in path:
            raise Refused(ErrorCode.BAD_ARGUMENTS, path)
        return self._stat(path or ROOT, self._existing(path))

    def data(self, path: str, caller: Caller) -> tuple[bytes | None, Stat]:
        """Raises Refused: NO_NODE, NO_AUTH."""
        node = self._readable(path, caller)
        return node.data, self._stat(path or ROOT, node)

    def children(self, path: str, caller: Caller) -> tuple[tuple[str, ...], Stat]:
        """Names in no promised order. Raises Refused: NO_NODE, NO_AUTH."""
        node = self._readable(path, caller)
        names: Iterable[str] = self._children[path or ROOT]
        if self.flavor is Flavor.KEEPER:
            names = sorted(names, key=lambda name: crc32(name.encode()))
        return tuple(names), self._stat(path or ROOT, node)

    def acl(self, path: str, caller: Caller) -> tuple[tuple[Acl, ...], Stat]:
        """The list, with digests masked for one who is no administrator. Raises Refused: NO_NODE, NO_AUTH."""
        node = self._existing(path)
        if access.permits(node.acl, Permission.ADMIN, caller.identities):
            return node.acl, self._stat(path or ROOT, node)
        self._permit(node, Permission.READ, caller, path)
        return access.masked(node.acl), self._stat(path or ROOT, node)

    def stored_acl(self, path: str) -> tuple[Acl, ...]:
        """Return the ACL of an existing node without a permission check."""
        return self._nodes[path].acl

    def descendants_number(self, path: str, caller: Caller) -> int:
        """Raises Refused: NO_NODE, NO_AUTH."""
        self._readable(path, caller)
        prefix = "/" if path in ("", ROOT) else path + "/"
        return sum(other.startswith(prefix) and other != ROOT for other in self._nodes)

    def ephemerals(self, session_id: int) -> tuple[str, ...]:
        return tuple(self._ephemerals.get(session_id, ()))

    def ephemerals_by_session(self) -> dict[int, tuple[str, ...]]:
        return {owner: tuple(paths) for owner, paths in sorted(self._ephemerals.items()) if owner != CONTAINER_OWNER}

    def __len__(self) -> int:
        return len(self._nodes)

    def data_size(self) -> int:
        """Bytes of all paths and data."""
        return sum(len(path) + len(node.data or b"") for path, node in self._nodes.items())

    # --- snapshots ---------------------------------------------------------------------------------------------

    def node(self, path: str) -> Node | None:
        """Return a node without a permission check, for an observer."""
        return self._nodes.get(path)

    def names(self, path: str) -> list[str]:
        """Return a node's children without a permission check, in the order of creation; none if it is missing."""
        return list(self._children.get(path, ()))

    def nodes(self) -> dict[str, Node]:
        """All nodes as they are now; later changes to the tree do not show in it."""
        return dict(self._nodes)

    def copy(self) -> Tree:
        tree = Tree()
        tree.flavor = self.flavor
        tree._nodes = dict(self._nodes)
        tree._children = {path: dict(names) for path, names in self._children.items()}
        tree._ephemerals = {owner: dict(paths) for owner, paths in self._ephemerals.items()}
        return tree

    @classmethod
    def from_nodes(cls, nodes: Mapping[str, Node]) -> Tree:
        """Rebuild a tree from `nodes()`. The `/keeper` nodes always come from this release."""
        tree = cls()
        for path in sorted(nodes):
            if path not in KEEPER_NODES:
                tree._place(path, nodes[path])
        return tree

    # --- deciding: the checks, in ZooKeeper's order -------------------------------------------------------------

    def _decide(self, operation: WriteOperation, caller: Caller) -> Change | None:
        if belongs_to_keeper(operation.path) and not isinstance(operation, Check | CheckNotExists):
            raise Refused(ErrorCode.BAD_ARGUMENTS, operation.path)
        match operation:
            case Create():
                return self._decide_create(operation, caller)
            case Delete(path, version):
                self._decide_delete(path, version, caller)
                return NodeDeleted(path, self.stored_acl(path))
            case SetData(path, data, version):
                _require_syntax(path)
                self._permit(self._existing(path), Permission.WRITE, caller, path)
                _require_version(version, self._nodes[path].version, path)
                return DataSet(path, data)
            case SetAcl(path, acl, version):
                _require_syntax(path)
                stored = _resolved(acl, caller, path)
                self._permit(self._existing(path), Permission.ADMIN, caller, path)
                _require_version(version, self._nodes[path].aversion, path)
                return AclSet(path, stored)
            case Check(path, version):
                _require_syntax(path)
                self._permit(self._existing(path), Permission.READ, caller, path)
                _require_version(version, self._nodes[path].version, path)
                return None
            case CheckNotExists(path, version):
                _require_syntax(path)
                node = self._nodes.get(path)
                if node is not None and version in (ANY_VERSION, node.version):
                    raise Refused(ErrorCode.NODE_EXISTS, path)
                return None

    def _decide_create(self, create: Create, caller: Caller) -> NodeCreated:
        path = create.path
        if not 0 <= create.flags <= CreateFlag.CONTAINER or "/" not in path or "\0" in path:
            raise Refused(ErrorCode.BAD_ARGUMENTS, path)
        acl = _resolved(create.acl, caller, path)
        parent = self._existing(parent_path(path), path)
        self._permit(parent, Permission.CREATE, caller, path)
        if create.flags & CreateFlag.SEQUENTIAL:
            path += f"{parent.creates:010d}"
        _require_syntax(path)
        if path in self._nodes:
            raise Refused(ErrorCode.NODE_EXISTS, path)
        if parent.owner not in (0, CONTAINER_OWNER):
            raise Refused(ErrorCode.NO_CHILDREN_FOR_EPHEMERALS, path)
        if create.container:
            return NodeCreated(path, create.data, acl, CONTAINER_OWNER)
        owner = caller.session_id if create.flags & CreateFlag.EPHEMERAL else 0
        # Keeper looks up watches by the path in the request, which lacks the sequence number.
        return NodeCreated(path, create.data, acl, owner, self.flavor is Flavor.ZOOKEEPER or path == create.path)

    def _decide_delete(self, path: str, version: int, caller: Caller) -> None:
        if "/" not in path or "\0" in path or path in _UNDELETABLE:
            raise Refused(ErrorCode.BAD_ARGUMENTS, path)
        self._permit(self._existing(parent_path(path), path), Permission.DELETE, caller, path)
        _require_version(version, self._existing(path).version, path)
        if self._children[path]:
            raise Refused(ErrorCode.NOT_EMPTY, path)

    def _existing(self, path: str, asked: str | None = None) -> Node:
        node = self._nodes.get(path or ROOT)
        if node is None:
            raise Refused(ErrorCode.NO_NODE, path if asked is None else asked)
        return node

    def _readable(self, path: str, caller: Caller) -> Node:
        node = self._existing(path)
        if node.acl is not OPEN_TO_ALL:
            self._permit(node, Permission.READ, caller, path)
        return node

    def _permit(self, node: Node, permission: Permission, caller: Caller, path: str) -> None:
        if node.acl is not OPEN_TO_ALL and not access.permits(node.acl, permission, caller.identities):
            raise Refused(ErrorCode.NO_AUTH, path)

    # --- the nodes and what is derived from them ----------------------------------------------------------------

    def _place(self, path: str, node: Node | None) -> str:
        """Put a node (None: nothing) at the path, keep children and ephemerals in step, and return the parent."""
        parent, _, name = path.rpartition("/")
        parent = parent or ROOT
        old = self._nodes.get(path)
        if old is not None and old.owner and (node is None or node.owner != old.owner):
            del self._ephemerals[old.owner][path]
            if not self._ephemerals[old.owner]:
                del self._ephemerals[old.owner]
        if node is None:
            del self._nodes[path], self._children[path], self._children[parent][name]
            return parent
        self._nodes[path] = node
        if node.owner:
            self._ephemerals.setdefault(node.owner, {})[path] = None
        self._children.setdefault(path, {})
        if path != ROOT:
            self._children.setdefault(parent, {})[name] = None
        return parent

    def _children_changed(self, path: str, zxid: int, created: int) -> None:
        data, acl, owner, czxid, mzxid, _, ctime, mtime, version, aversion, creates, sets = self._nodes[path]
        creates = _int32(creates + created)
        fields = (data, acl, owner, czxid, mzxid, zxid, ctime, mtime, version, aversion, creates, sets)
        self._nodes[path] = _from_fields(Node, fields)

    def _before(self, change: Change) -> Iterable[tuple[str, Node | None]]:
        """The nodes that a change will replace; undoing puts them back in reverse."""
        parent = parent_path(change.path)
        return [(parent, self._nodes[parent]), (change.path, self._nodes.get(change.path))]

    def _result(self, operation: WriteOperation, change: Change | None) -> WriteResult:
        if isinstance(operation, (Delete, Check, CheckNotExists)):
            return Done(operation)
        assert change is not None, "every create and set is a change"
        stat = self._stat(change.path, self._nodes[change.path])
        return Created(change.path, stat, operation.with_stat) if isinstance(operation, Create) else stat

    def _stat(self, path: str, node: Node) -> Stat:
        data, _, owner, czxid, mzxid, pzxid, ctime, mtime, version, aversion, creates, sets = node
        children = len(self._children[path])
        cversion = _int32(2 * creates - children + sets) if creates or children else 0
        owner = 0 if owner == CONTAINER_OWNER else owner
        size = len(data) if data else 0
        return _from_fields(
            Stat, (czxid, mzxid, ctime, mtime, version, cversion, aversion, owner, size, children, pzxid)
        )


@contextmanager
def behaving_as(flavor: Flavor) -> Iterator[None]:
    """Give this flavor to the coordinators of this process that start, or get a new tree, within the block."""
    before, Tree.default_flavor = Tree.default_flavor, flavor
    try:
        yield
    finally:
        Tree.default_flavor = before


def _require_syntax(path: str) -> None:
    if not is_valid_path(path):
        raise Refused(ErrorCode.BAD_ARGUMENTS, path)


def _require_version(wanted: int, actual: int, path: str) -> None:
    if wanted not in (ANY_VERSION, actual):
        raise Refused(ErrorCode.BAD_VERSION, path)


def _resolved(acl: Sequence[Acl], caller: Caller, path: str) -> tuple[Acl, ...]:
    if acl == OPEN_TO_ALL:
        return OPEN_TO_ALL
    try:
        return access.resolve(acl, caller.identities)
    except access.InvalidAcl:
        raise Refused(ErrorCode.INVALID_ACL, path) from None


def _builtin_node(path: str) -> Node:
    acl = access.READ_ONLY_TO_ALL if belongs_to_keeper(path) or path == "/zookeeper/config" else OPEN_TO_ALL
    return Node(KEEPER_NODES.get(path, b""), acl)


def _int32(number: int) -> int:
    return (number + 0x80000000) % 0x100000000 - 0x80000000
