"""Everything that verify decides about one run, in groups by subject.

The defaults describe a first run without faults. `Baseline` sets what the runs without faults have shown,
`Experiment` adds the faults of a task, and each variant repeats a run with a few fields of one group replaced.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence, Set
from dataclasses import dataclass, field
from enum import Enum, auto

from clickhouse_sim.verify.history.live_rows import LiveRows
from clickhouse_sim.verify.history.schedule import Injection, Place, Schedule
from clickhouse_sim.verify.history.usual_rows import UsualRows


class Staleness(Enum):
    """What the other replicas lack when the first fault fires. Afterwards they lack every write, except with NONE."""

    NONE = auto()
    LAST_WRITE = auto()  # of each table
    ALL_WRITES = auto()


class Reversal(Enum):
    """The reads that return the rows that tie in their ORDER BY in reverse."""

    NONE = auto()
    BEFORE_FAULT = auto()
    REPEATED = auto()  # after a fault


@dataclass(frozen=True, slots=True, kw_only=True)
class FiringConditions:
    """How the faults of the schedule find their places, and how long they last."""

    is_probe: bool = False  # a place gets its next fault only after an exit, and not at a retry
    trusts_record: bool = False  # an outage ends when a restart reaches one of `History.fatal`
    counts_inserts: bool = False  # the first fault fires at the insert with its number, whatever its rows are


@dataclass(frozen=True, slots=True, kw_only=True)
class StatementConditions:
    """What the runs without faults have shown about the program's statements."""

    is_concurrent: bool = False  # statements overlap
    first_threaded: int = 0  # the first statement of `Places.threaded`, or 0 if there is none
    vocabulary: Set[str] | None = None  # the words that shapes keep, or None for all; see `History`
    only_created: Set[str] = frozenset()  # tables that no statement needs by name; see `History.only_created`
    usual_keys: Set[int] = frozenset()  # the values of sharding keys that occurred in both runs; see `Placement`
    first_part: int = 0  # the number of statements before --more-input ran
    reads_definitions: bool = True  # they are compared only if the program changes any
    is_migration: bool = False  # the tables are also read before the run


@dataclass(frozen=True, slots=True, kw_only=True)
class OtherClientConditions:
    """What another client does under the faults `live-insert` and `second-copy`."""

    sampled: Sequence[str] = ()  # the tables whose rows are read before the program starts
    live: Mapping[str, LiveRows] = field(default_factory=dict)  # by table
    live_row: int = 0  # if not 0, only the row with this number is inserted
    on_other_replica: bool = False  # the live insert reaches another replica than the program
    in_flight: bool = False  # it begins before its statement, and commits after it
    commits_after: tuple[str, int] | None = None  # or after a later one, with this shape and occurrence
    within_swap: bool = False  # it begins while that RENAME or EXCHANGE has unlinked the views of its names
    # These describe a serial run, whose cell has no statement.
    inserts_first: bool = False  # the live insert precedes the program, instead of following it
    copies: tuple[int, ...] = ()  # the copies that run one after the other; 2 is the second


@dataclass(frozen=True, slots=True, kw_only=True)
class BalancerConditions:
    """When the load balancer takes the program to another server."""

    routing: str = "sticky"  # as in --routing
    leaves_requests: bool = False  # it also moves on when the program gives up on a request that still runs
    keeps_server: bool = False  # it stays on its server after a fault in a commit
    # On Cloud, the connection that begins after statements of these shapes gets a server of its own. None means that
    # no connection does, and () that the first one does.
    isolated: tuple[str, ...] | None = None
    isolates_later: bool = False  # all later connections join the `isolated` one

    @property
    def fails_over(self) -> bool:
        return self.routing in ("failover", "failover-in-shard")


@dataclass(frozen=True, slots=True, kw_only=True)
class LagConditions:
    """What the other replicas lack."""

    staleness: Staleness = Staleness.NONE
    late_write: int = 0  # if not 0, replicas lack only that one of all `Statement.write_numbers`
    # If not 0, a mutation that nothing waits for changes only that part, or all others if it is negative.
    mutated_part: int = 0
    initiator_executes: bool = False  # the program's server executes a change with ON CLUSTER also under `lag`
    # The servers that the program does not begin on load these dictionaries as soon as they exist.
    preloaded: Set[str] = frozenset()


@dataclass(frozen=True, slots=True, kw_only=True)
class LateRequestConditions:
    """How the requests end that still run after the program has given up on them."""

    # The one at each of these places is executed after so many `Statement.overtakers`.
    ends_after: Mapping[Place, int] = field(default_factory=dict)
    kills_requests: bool = False  # KILL QUERY comes too late for one, and only ends its wait for its change
    drops_requests: bool = False  # they end without effect
    # The INSERT … SELECT with each of these numbers gets its fault before it reads, and not at its first block.
    late_reads: Mapping[int, Injection] = field(default_factory=dict)


@dataclass(frozen=True, slots=True, kw_only=True)
class ClockConditions:
    """Whether a retry comes in the same second as the attempt that failed."""

    next_second: bool = False  # a fault waits for the clock to advance, so that a timestamp in a retry has changed
    # With `next_second`, so does a fault that leaves its statement without effect, or hits one of `fixed_tokens`.
    always_waits: bool = False
    fixed_tokens: Set[int] = frozenset()  # the numbers of the inserts whose deduplication cannot depend on the clock
    is_in_statements: bool = False  # only servers read the clock, as with the small plan, so the statements show it
    start_phase: float | None = None  # the program starts at that fraction of a second, or at once if None


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerConditions:
    """How the servers treat inserts and reads."""

    release: str = ""  # the model has this release's defaults, in place of those that the options select
    deduplicates: bool = True  # if False, every block is stored
    flushes_at_once: bool = False  # an asynchronous insert that the program waits for waits for no others to join it
    resolves_parts: bool = False  # a part whose commit is unknown is checked before the next statement
    reversal: Reversal = Reversal.REPEATED


@dataclass(frozen=True, slots=True, kw_only=True)
class ProcessConditions:
    """How the program is started and stopped."""

    timeout: float | None = None  # in place of --timeout
    resumes: bool = False  # a failed file of golang-migrate is continued, and not repeated
    has_cold_restarts: bool = False  # only the first start is warm
    backoff: float = 0.0  # a daemon gets at least so many seconds for a retry
    lingers: bool = False  # a daemon keeps running for a while after it counts as finished


@dataclass(frozen=True, slots=True, kw_only=True)
class SourceConditions:
    """Where the program's input comes from, and how long a run waits for it. See `Redelivery`."""

    has_service: bool = False  # it uses a service other than ClickHouse
    has_driver: bool = False  # --driver was given
    has_lease: bool = False  # --redelivery was given
    keeps_copies: bool = False  # a row that is inserted twice can change a compared table
    is_refilled: bool = False  # --setup was given, so reading may use up the source
    usual_rows: UsualRows | None = None  # None unless a run can wait for its source to deliver them
    longest_pause: float = 0.0  # the most seconds before a write in the runs without faults
    awaits_source: bool = False  # a daemon keeps running while usual rows are missing
    late_rows: float = 0.0  # without `awaits_source`, it waits only if rows have come so many seconds late before


@dataclass(frozen=True, slots=True, kw_only=True)
class BackendConditions:
    """The part that a backend gets. It knows nothing of the program's processes, its source or the search."""

    schedule: Schedule = ()
    firing: FiringConditions = FiringConditions()
    statements: StatementConditions = StatementConditions()
    others: OtherClientConditions = OtherClientConditions()
    balancer: BalancerConditions = BalancerConditions()
    lag: LagConditions = LagConditions()
    late: LateRequestConditions = LateRequestConditions()
    clock: ClockConditions = ClockConditions()
    servers: ServerConditions = ServerConditions()

    @property
    def other_client(self) -> Injection | None:
        return next((cell for cell in self.schedule if cell.fault.adds_client), None)


@dataclass(frozen=True, slots=True, kw_only=True)
class Conditions(BackendConditions):
    """All conditions of a run."""

    variant: str = ""  # the name of the variant that called for the run; empty in the first run of a schedule
    process: ProcessConditions = ProcessConditions()
    source: SourceConditions = SourceConditions()

    @property
    def is_only_lag(self) -> bool:
        return all(cell.is_lag for cell in self.schedule)

    @property
    def is_long(self) -> bool:
        return any(cell.fault.is_long for cell in self.schedule)
