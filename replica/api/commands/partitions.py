"""Statements on whole partitions and parts."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class DropPartition:
    """ALTER TABLE … DROP or DETACH PARTITION, or TRUNCATE TABLE. Returns no rows.

    `partition` is a value as text and `partition_id` an id; if both are empty, it applies to every partition. In all
    partition commands, `alter_sync` 0 returns once the entry is in the log, 1 when this replica has executed it,
    2 when all replicas have, 3 when all active ones have. `inactive_timeout` overrides the server setting
    `replication_wait_for_inactive_replica_timeout`.
    """

    database: str
    table: str
    partition: str = ""
    partition_id: str = ""
    detach: bool = False
    alter_sync: int = 1
    inactive_timeout: float | None = None


@dataclass(frozen=True, slots=True)
class DropPart:
    """ALTER TABLE … DROP or DETACH PART: no rows."""

    database: str
    table: str
    part: str
    detach: bool = False
    alter_sync: int = 1
    inactive_timeout: float | None = None


@dataclass(frozen=True, slots=True)
class AttachPartition:
    """ALTER TABLE … ATTACH PARTITION, or PART where `part` names one, from this server's `detached/`; no rows."""

    database: str
    table: str
    partition: str = ""
    partition_id: str = ""
    part: str = ""


@dataclass(frozen=True, slots=True)
class DropDetached:
    """ALTER TABLE … DROP DETACHED PARTITION, or PART where `part` names a folder in `detached/`; no rows."""

    database: str
    table: str
    partition: str = ""
    partition_id: str = ""
    part: str = ""
    allow_drop_detached: bool = False


@dataclass(frozen=True, slots=True)
class ForgetPartition:
    """ALTER TABLE … FORGET PARTITION: restart its block numbers."""

    database: str
    table: str
    partition: str = ""
    partition_id: str = ""


@dataclass(frozen=True, slots=True)
class ReplacePartition:
    """ALTER TABLE … REPLACE PARTITION FROM, or ATTACH PARTITION FROM unless `replace`: no rows."""

    database: str
    table: str
    from_database: str
    from_table: str
    partition: str = ""
    partition_id: str = ""
    replace: bool = True
    alter_sync: int = 1
    allow_empty_source: bool = True  # then the partition is dropped, and the result is one row: {warning}
    inactive_timeout: float | None = None


@dataclass(frozen=True, slots=True)
class MovePartition:
    """ALTER TABLE … MOVE PARTITION TO TABLE: no rows."""

    database: str
    table: str
    to_database: str
    to_table: str
    partition: str = ""
    partition_id: str = ""
    alter_sync: int = 1
    inactive_timeout: float | None = None


@dataclass(frozen=True, slots=True)
class FetchPartition:
    """ALTER TABLE … FETCH PARTITION or PART FROM the table at a ZooKeeper `path`, into this server's `detached/`."""

    database: str
    table: str
    path: str
    partition: str = ""
    partition_id: str = ""
    part: str = ""


@dataclass(frozen=True, slots=True)
class MovePartToShard:
    """ALTER TABLE … MOVE PART TO SHARD, which names the destination by its ZooKeeper `path`. Does not wait."""

    database: str
    table: str
    part: str
    path: str


@dataclass(frozen=True, slots=True)
class KillPartMove:
    """KILL PART_MOVE_TO_SHARD for one row of system.part_moves_between_shards. The result has its `kill_status`."""

    database: str
    table: str
    task_uuid: str


PartitionCommand = (
    DropPartition
    | DropPart
    | AttachPartition
    | DropDetached
    | ForgetPartition
    | ReplacePartition
    | MovePartition
    | FetchPartition
    | MovePartToShard
)
