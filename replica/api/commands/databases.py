"""Requests about databases with another engine than Atomic."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from replica.api.commands.tables import CreateDatabase


@dataclass(frozen=True, slots=True)
class CreateDeclaredDatabase(CreateDatabase):
    """A database whose tables are those of another system. `clauses` is the SQL after `ENGINE =`."""

    clauses: str = field(kw_only=True)


@dataclass(frozen=True, slots=True)
class CreateReplicatedDatabase(CreateDatabase):
    """CREATE DATABASE … ENGINE = Replicated, on one server. The arguments still hold their macros."""

    zookeeper_path: str = "/clickhouse/databases/{uuid}"
    shard_name: str = "{shard}"
    replica_name: str = "{replica}"
    settings: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class ReplicateDdl:
    """Add a statement to the log of a database, and execute it on this server.

    `commands` are its steps, each from `to_json`. `query` is its text for the other replicas, without the database;
    the server writes that of CREATE, DROP, RENAME, DETACH and ATTACH itself. Each other replica fills a new table
    from `select`. `timeout` limits the wait for earlier entries.

    Returns one row: the `task`, its `path`, the database's path as `log`, the server of each replica as `hosts`, and
    whether a definition `has_changed`.
    """

    database: str
    commands: tuple[str, ...]
    query: str = ""
    settings: Mapping[str, str] = field(default_factory=dict)
    select: str = ""
    timeout: float = 300.0


@dataclass(frozen=True, slots=True)
class SyncDatabaseReplica:
    """Wait for the entries that are committed now or, if `strict`, until the replica is recent enough for DDL."""

    database: str
    strict: bool = False
    timeout: float = 0.0


@dataclass(frozen=True, slots=True)
class DropDatabaseReplica:
    """Remove the znodes of the inactive replica `shard|replica`: of one database, at one path, or of all."""

    replica: str
    database: str = ""
    zookeeper_path: str = ""


@dataclass(frozen=True, slots=True)
class RestoreDatabaseReplica:
    """Recreate this replica's znodes. If the database's are gone too, the local tables become its metadata."""

    database: str


DatabaseLogCommand = ReplicateDdl | SyncDatabaseReplica | DropDatabaseReplica | RestoreDatabaseReplica
