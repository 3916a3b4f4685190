"""Immutable request and response types. Event numbers are ZooKeeper's."""

from __future__ import annotations

from enum import IntEnum
from typing import NamedTuple

from coordinator import api
from coordinator.core.codes import ErrorCode
from coordinator.primitives.acl import OPEN_TO_ALL, Acl, Identity
from coordinator.primitives.records import record


class Refused(Exception):
    """An operation failed and had no effect."""

    def __init__(self, code: ErrorCode, path: str) -> None:
        super().__init__(f"{code.name}: {path}")
        self.code = code
        self.path = path


# --- requests ------------------------------------------------------------------------------------------------


@record
class Create:
    path: str
    data: bytes | None
    flags: int = 0
    acl: tuple[Acl, ...] = OPEN_TO_ALL
    with_stat: bool = False
    container: bool = False


@record
class Delete:
    path: str
    version: int


@record
class SetData:
    path: str
    data: bytes | None
    version: int


@record
class SetAcl:
    path: str
    acl: tuple[Acl, ...]
    version: int


@record
class Check:
    path: str
    version: int


@record
class CheckNotExists:
    """Fails if the node exists and `version` is -1 or its data version (Keeper's operation 501)."""

    path: str
    version: int


MultiOperation = Create | Delete | SetData | Check | CheckNotExists
WriteOperation = MultiOperation | SetAcl


@record
class Multi:
    operations: tuple[MultiOperation, ...]


@record
class Exists:
    path: str
    watch: bool


@record
class GetData:
    path: str
    watch: bool


@record
class GetAcl:
    path: str


@record
class GetChildren:
    path: str
    watch: bool
    with_stat: bool = False


@record
class MultiRead:
    """Several reads of one state. Each fails independently, and watch flags are ignored."""

    operations: tuple[GetData | GetChildren, ...]


@record
class GetEphemerals:
    prefix: str


@record
class GetAllChildrenNumber:
    path: str


@record
class Sync:
    path: str


@record
class Ping:
    pass


@record
class Auth:
    scheme: str
    credentials: bytes


@record
class WhoAmI:
    pass


@record
class SetWatches:
    """Re-arm watches after a re-attach; those overtaken since `relative_zxid` fire at once."""

    relative_zxid: int
    data: tuple[str, ...]
    exist: tuple[str, ...]
    child: tuple[str, ...]
    persistent: tuple[str, ...] = ()
    recursive: tuple[str, ...] = ()


@record
class AddWatch:
    """Set a persistent watch on a path, or on the path and all its descendants."""

    path: str
    recursive: bool


@record
class RemoveWatches:
    """Forget watches (or only ask whether there are any): `kind` 1 children, 2 data, 3 any."""

    path: str
    kind: int
    only_check: bool = False


@record
class CloseSession:
    pass


@record
class Malformed:
    """A known operation whose body cannot be read; answered with an error, the connection lives on."""


@record
class Unimplemented:
    """An operation this service does not offer. `known` ones are ZooKeeper's own and do not end the connection."""

    known: bool


Request = (
    WriteOperation
    | Multi
    | MultiRead
    | AddWatch
    | Exists
    | GetData
    | GetAcl
    | GetChildren
    | GetEphemerals
    | GetAllChildrenNumber
    | Sync
    | Ping
    | Auth
    | WhoAmI
    | SetWatches
    | RemoveWatches
    | CloseSession
    | Malformed
    | Unimplemented
)


# --- answers -------------------------------------------------------------------------------------------------


@record
class Created:
    path: str
    stat: api.Stat
    with_stat: bool


@record
class Data:
    data: bytes | None
    stat: api.Stat


@record
class AclList:
    acl: tuple[Acl, ...]
    stat: api.Stat


@record
class Children:
    names: tuple[str, ...]
    stat: api.Stat
    with_stat: bool


@record
class Paths:
    paths: tuple[str, ...]


@record
class Path:
    path: str


@record
class Number:
    number: int


@record
class Identities:
    identities: tuple[Identity, ...]


@record
class Done:
    """The result of a delete or a check inside a multi; `request` says of which."""

    request: Delete | Check | CheckNotExists


WriteResult = Created | api.Stat | Done


@record
class MultiResults:
    results: tuple[WriteResult, ...]


@record
class MultiRefused:
    """A multi of `count` operations, of which the one at `index` was refused with `code`; none was done."""

    count: int
    index: int
    code: ErrorCode


@record
class ReadResults:
    results: tuple[Data | Children | ErrorCode, ...]


Body = (
    ReadResults
    | WriteResult
    | Data
    | AclList
    | Children
    | Paths
    | Path
    | Number
    | Identities
    | MultiResults
    | MultiRefused
)


class Reply(NamedTuple):
    """`body` is None when there is nothing to say beyond the error number."""

    zxid: int
    error: ErrorCode = ErrorCode.OK
    body: Body | None = None


class EventKind(IntEnum):
    CREATED = 1
    DELETED = 2
    DATA_CHANGED = 3
    CHILDREN_CHANGED = 4


@record
class Event:
    """A notification of a change to a watched path."""

    kind: EventKind
    path: str
