"""The znodes of a Replicated database (ClickHouse: DatabaseReplicated.cpp)."""

from __future__ import annotations

from dataclasses import dataclass

from replica.cluster.ddl_queue.entry import DatabaseTask
from replica.storage.parts.file_names import escape_for_file_name

DATABASE_MARK = b"DatabaseReplicated"
DROPPED_MARK = b"DROPPED"
FORCED_RECOVERY = 42  # the digest with which a replica marks itself as lost


@dataclass(frozen=True, slots=True)
class DatabaseZnodes:
    """The paths of the database at `root`, and of its replica `name`, which is `shard|replica`."""

    root: str
    name: str

    @property
    def shard(self) -> str:
        return self.name.partition("|")[0]

    @property
    def log(self) -> str:
        return f"{self.root}/log"

    @property
    def max_log_ptr(self) -> str:
        return f"{self.root}/max_log_ptr"

    @property
    def logs_to_keep(self) -> str:
        return f"{self.root}/logs_to_keep"

    @property
    def metadata(self) -> str:
        return f"{self.root}/metadata"

    @property
    def replicas(self) -> str:
        return f"{self.root}/replicas"

    @property
    def replica(self) -> str:
        return f"{self.replicas}/{self.name}"

    @property
    def log_ptr(self) -> str:
        return f"{self.replica}/log_ptr"

    @property
    def max_log_ptr_at_creation(self) -> str:
        return f"{self.replica}/max_log_ptr_at_creation"

    @property
    def digest(self) -> str:
        return f"{self.replica}/digest"

    @property
    def active(self) -> str:
        return f"{self.replica}/active"

    def table(self, name: str) -> str:
        return f"{self.metadata}/{escape_for_file_name(name)}"

    def task(self, number: int) -> DatabaseTask:
        return DatabaseTask(f"query-{number:010}", self.log)
