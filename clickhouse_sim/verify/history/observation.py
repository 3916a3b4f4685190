"""One finished run: how the program ended, what it sent, and the rows that it left."""

from __future__ import annotations

from collections.abc import Iterable, Sequence, Set
from dataclasses import dataclass, field

from clickhouse_sim.verify.history.attempts import Attempt
from clickhouse_sim.verify.history.conditions import Conditions
from clickhouse_sim.verify.history.statements import History, Hit
from clickhouse_sim.verify.history.tables import Stated, Tables
from clickhouse_sim.verify.report import Cause
from replica.api.errors import ClickHouseError
from replica.protocol.quoting import string_literal
from replica.protocol.topology import Topology


@dataclass(frozen=True, slots=True)
class Exit:
    """`status` is None after a timeout. `output` is the end of stdout and stderr.

    `left_running` names the processes that outlived the first one until the timeout. `restarts` includes those after
    a kill. A daemon got SIGTERM at the time.monotonic() `stopped_at`. Its time was up at `timed_out_at`, if ever.
    With `has_used_state`, the program has changed a checkpoint, or any file in CHSIM_STATE_DIR. With
    `is_unwatched`, the system could not report the order of those changes. `memory_bytes` is measured only without
    faults. Each start of a warm run was `saved_seconds` quicker than a cold one.
    """

    status: int | None
    seconds: float = 0.0
    output: str = ""
    left_running: tuple[str, ...] = ()
    restarts: int = 0
    stopped_at: float = 0.0
    timed_out_at: float = 0.0
    has_used_state: bool = False
    is_unwatched: bool = False
    memory_bytes: int = 0
    saved_seconds: float = 0.0
    driver_failure: str = ""  # a sentence, if --driver did not finish
    second_status: int | None = None  # that of a second copy, if one ran


@dataclass(frozen=True, slots=True)
class Observation:
    """If the cluster did not recover, `problem` says why and `tables` is empty.

    With `has_late_inserts`, a process that could not be followed was still inserting while the tables were read.
    `unsent` describes a send queue that kept rows. No row was written after the time.time() `settled_at`.
    `leftovers` are the scratch tables, which are not in `tables`. `unfollowed` is a request that a proxy did not
    pass on, and `blind_spots` are writes that went around it.
    """

    topology: Topology
    history: History
    exit: Exit
    tables: Tables
    stated: Stated = field(default_factory=Stated)
    conditions: Conditions = field(default_factory=Conditions)  # `observe` adds them, since a backend has only a part
    failed_inserts: tuple[ClickHouseError, ...] = ()
    problem: str = ""
    has_late_inserts: bool = False
    has_abandoned_insert: bool = False
    unsent: str = ""
    settled_at: float = 0.0
    refreshable_views: Sequence[str] = ()
    sharding_keys: Set[int] = frozenset()
    leftovers: Tables = field(default_factory=lambda: Tables({}, {}))
    unfollowed: Cause | None = None
    blind_spots: Sequence[Cause] = ()
    may_have_dropped_rows: bool = False  # by deduplication, which the attempts do not show in full
    is_proxied: bool = False  # the run used real servers
    is_migration: bool = False  # the statements are those of --migration
    advice: str = ""  # the backend's remedy for the last statement that a server refused

    @property
    def is_cloud(self) -> bool:
        return self.topology.configured.is_cloud

    def cluster_in_sql(self, own: str = "") -> str:
        """Return the user's own cluster as a remedy names it, or else the usual one, which a single server lacks."""
        if own:
            return own if own.isidentifier() else string_literal(own)
        if len(self.topology.servers) == 1:
            return ""
        return "default" if self.is_cloud else "'{cluster}'"

    @property
    def has_replicas(self) -> bool:
        return any(len(shard.replicas) > 1 for shard in self.topology.shards)

    @property
    def has_replicated_table(self) -> bool:
        return any("" not in table.copies for table in self.tables.contents.values())

    @property
    def can_change_servers(self) -> bool:
        """True if the load balancer can take the program to another replica."""
        if not self.has_replicas or self.conditions.balancer.routing == "sticky" or self.history.no_failover:
            return False
        has_moved = len({statement.replica for statement in self.history.statements}) > 1
        return has_moved or self.has_replicated_table or self.topology.configured.has_replicated_default

    @property
    def attempts(self) -> Sequence[Attempt]:
        return self.history.attempts

    @property
    def hits(self) -> Sequence[Hit]:
        return self.history.hits

    def tables_written(self, attempts: Iterable[Attempt]) -> set[str]:
        """Return the tables that the inserts name or reach through views."""
        names = (name for attempt in attempts for name in (attempt.table, *(table for table, _ in attempt.parts())))
        return set(map(self.tables.shown, names))

    def staging_tables(self) -> set[str]:
        """Return the tables whose rows a statement copied, or moved under another name."""
        names = {name for statement in self.history.statements if not statement.is_read for name in statement.reads}
        for statement in self.history.statements:
            names.update(name for old, new, _ in statement.renames() for name in (old, new))
        return set(map(self.tables.shown, names))
