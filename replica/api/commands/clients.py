"""What a server records about its clients: cluster names, queries and DDL tasks. No table changes directly."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum

from replica.api.commands.traces import TraceCommand


@dataclass(frozen=True, slots=True)
class ListClusters:
    """Return a row as `DescribeCluster` for each cluster, for a client that reads system.clusters.

    That of a Replicated database adds `members`: the fields of each `DatabaseMember`.
    """


@dataclass(frozen=True, slots=True)
class DescribeCluster:
    """Return one row: the `name` with its macros expanded, and its `shards`, each with the fields of a `Shard`.

    There are no shards if the server has not been given a topology. `native_port` is there if it listens on one.
    """

    name: str


@dataclass(frozen=True, slots=True)
class DescribeDatabase:
    """Return no row unless the database is Replicated, and otherwise one with the number of its `shards`."""

    name: str


@dataclass(frozen=True, slots=True)
class RankReplicas:
    """Return the `name` of each replica of a shard, in the order in which a read under these settings tries them."""

    replicas: tuple[str, ...]
    settings: tuple[tuple[str, str], ...] = ()


@dataclass(frozen=True, slots=True)
class UseCluster:
    """List a name of ON CLUSTER from now on.

    Returns one row: the `name` with its macros expanded, whether it `is_declared` in the configuration, and whether
    it `was_missed`, that is, absent when system.clusters was last read.
    """

    name: str


@dataclass(frozen=True, slots=True)
class KillQuery:
    """Cancel a query. It stays in system.processes until it has ended. Returns no rows."""

    query_id: str


@dataclass(frozen=True, slots=True)
class EnqueueDdl:
    """Add a task for the named servers to the DDL queue. `version` is the format of the entry.

    Returns one row: the name of the `task`, its `path`, and the `port` in the ids of the hosts.
    """

    query: str
    hosts: tuple[str, ...]
    settings: Mapping[str, str] = field(default_factory=dict)
    query_id: str = ""
    version: int = 5


@dataclass(frozen=True, slots=True)
class AwaitDdl:
    """Wait up to `seconds` until the named servers, or with `only_active` the connected ones, have finished a task.

    Returns a row for each: `host`, `state` (finished, active, waiting or offline), and its `code` and `message`.
    With `log`, the path of a Replicated database, the task is in that log and the hosts are `shard|replica`.
    """

    task: str
    hosts: tuple[str, ...]
    seconds: float = 0.0
    only_active: bool = False
    log: str = ""


class StartupPhase(StrEnum):
    """The reasons for a read-only table that are normal after a start."""

    FIRST_ATTEMPT = "first attempt"
    AWAITING_EXPIRY = "awaiting expiry"  # of the session that holds its `is_active`


@dataclass(frozen=True, slots=True)
class ListStartingTables:
    """Return the `database`, `table` and `phase` of each replicated table that is in a `StartupPhase`."""


ClientCommand = (
    ListClusters
    | DescribeCluster
    | DescribeDatabase
    | RankReplicas
    | UseCluster
    | KillQuery
    | EnqueueDdl
    | AwaitDdl
    | ListStartingTables
    | TraceCommand
)
