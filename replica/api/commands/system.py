"""SYSTEM statements."""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import StrEnum

from replica.api.commands.inserts import InsertOptions
from replica.api.commands.refresh import ControlView


@dataclass(frozen=True, slots=True)
class DropReplica:
    """SYSTEM DROP REPLICA: remove the znodes of an inactive replica of another server.

    Without `table`, it applies to the table at `zookeeper_path`, or to all tables of `database` or of the server.
    """

    database: str
    table: str
    replica: str
    zookeeper_path: str = ""


class Action(StrEnum):
    """The background activities that SYSTEM STOP and START control."""

    MERGES = "MERGES"
    FETCHES = "FETCHES"
    REPLICATED_SENDS = "REPLICATED SENDS"
    CLEANUP = "CLEANUP"
    REPLICATION_QUEUES = "REPLICATION QUEUES"
    PULLING_REPLICATION_LOG = "PULLING REPLICATION LOG"
    TTL_MERGES = "TTL MERGES"


@dataclass(frozen=True, slots=True)
class SwitchAction:
    """SYSTEM STOP or START, on this server: for one table, or for all of them when `table` is empty; no rows."""

    action: Action
    stop: bool
    database: str = ""
    table: str = ""


class SyncMode(StrEnum):
    """What SYSTEM SYNC REPLICA waits for, after it has copied the log."""

    DEFAULT = "DEFAULT"  # the entries that the queue has at that moment
    STRICT = "STRICT"  # an empty queue
    LIGHTWEIGHT = "LIGHTWEIGHT"  # only those that add or drop parts, not merges
    PULL = "PULL"  # nothing


@dataclass(frozen=True, slots=True)
class SyncReplica:
    """SYSTEM SYNC REPLICA. A `timeout` of 0 means the server's `receive_timeout`.

    With `source_replicas`, the FROM of LIGHTWEIGHT, it does not wait for the entries that other replicas wrote.
    """

    database: str
    table: str
    mode: SyncMode = SyncMode.DEFAULT
    timeout: float = 0.0
    source_replicas: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class RestartReplica:
    """SYSTEM RESTART REPLICA: stop and start a table on this server, or every replicated one if `table` is empty."""

    database: str
    table: str


@dataclass(frozen=True, slots=True)
class RestoreReplica:
    """SYSTEM RESTORE REPLICA: recreate missing znodes from this server's data. Returns no rows."""

    database: str
    table: str


@dataclass(frozen=True, slots=True)
class FlushAsyncInserts:
    """SYSTEM FLUSH ASYNC INSERT QUEUE: wait until the queued rows are inserted. Returns no rows.

    `tables` holds (database, name) pairs; empty means all tables.
    """

    tables: tuple[tuple[str, str], ...] = ()


@dataclass(frozen=True, slots=True)
class ReloadDictionaries:
    """SYSTEM RELOAD DICTIONARY or, if `table` is empty, of all that have been used. Returns no rows."""

    database: str = ""
    table: str = ""


@dataclass(frozen=True, slots=True)
class FlushDistributed:
    """SYSTEM FLUSH DISTRIBUTED: send a table's queues now, even if sends are stopped. Returns no rows.

    The settings named in `changed` are taken from `options` instead of from each queued INSERT.
    """

    database: str
    table: str
    options: InsertOptions = field(default_factory=InsertOptions)
    changed: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class SwitchDistributedSends:
    """SYSTEM STOP or START DISTRIBUTED SENDS, for one table or, if `table` is empty, for all. Returns no rows."""

    stop: bool
    database: str = ""
    table: str = ""


SystemCommand = (
    ReloadDictionaries
    | DropReplica
    | SwitchAction
    | SyncReplica
    | RestartReplica
    | RestoreReplica
    | ControlView
    | FlushAsyncInserts
    | FlushDistributed
    | SwitchDistributedSends
)
