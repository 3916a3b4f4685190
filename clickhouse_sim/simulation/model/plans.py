"""Plans: named workload sizes, fault settings and table settings."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from types import MappingProxyType

from replica.api.commands import MergingMode


@dataclass(frozen=True, slots=True)
class Plan:
    """The size of a run. The faults in `always` are enabled in every run.

    With `quorums` nearly all inserts wait for quorums of all kinds, and writers may be lost before these are reached;
    with `no_quorums` none does, so one replica that is down blocks no insert. With `two_stops` an operator may stop
    two actions of a replica at once, with `late_blocks` blocks arrive while a replica selects a merge over them.
    With `crashes_at_merged_parts` a replica may crash between the rename and registration of a fetched merge.
    """

    clients: int = 2
    blocks_per_client: int = 15
    optimizes: int = 4
    interventions: int = 4
    pause_seconds: int = 20
    faults: int = 10
    longest_down_seconds: int = 60
    reads: int = 0
    partition_commands: int = 0
    member_changes: int = 0
    tree_is_lost: bool = False
    destruction: bool = False
    quorums: bool = False
    no_quorums: bool = False
    two_stops: bool = False
    late_blocks: bool = False
    crashes_at_merged_parts: bool = False
    views: bool = False
    view_changes: int = 0
    always: tuple[str, ...] = ("lost commit request or reply",)
    table_settings: Mapping[str, str] = field(default_factory=lambda: MappingProxyType({}))

    @property
    def loses_copies(self) -> bool:
        """Whether a replica can lose a part that was not dropped."""
        return self.destruction or self.member_changes > 0


# At the end, the table's znodes are deleted.
TREE_LOST = Plan(blocks_per_client=8, faults=8, pause_seconds=5, tree_is_lost=True)

# Within minutes instead of the default hours, the log is trimmed, ids are evicted, and a replica that is down for
# long is marked lost and clones another one.
FORGETFUL = Plan(
    blocks_per_client=40,
    pause_seconds=15,
    faults=6,
    longest_down_seconds=300,
    always=("crash", "lost commit request or reply", "clock skew"),
    table_settings=MappingProxyType(
        {
            "min_replicated_logs_to_keep": "5",
            "max_replicated_logs_to_keep": "10",
            "replicated_deduplication_window": "20",
            "replicated_deduplication_window_seconds": "60",
            "replicated_deduplication_window_for_async_inserts": "20",
            "replicated_deduplication_window_seconds_for_async_inserts": "60",
            "old_parts_lifetime": "30",
            "cleanup_delay_period": "5",
            "max_cleanup_delay_period": "20",
            "cleanup_delay_period_random_add": "5",
        }
    ),
)

# Replicas are down for so long, with work in their queues, that the log does not wait for them. It must grow
# meanwhile: a client that waits for a quorum would wait for them.
LEFT_BEHIND = replace(
    FORGETFUL,
    clients=3,
    blocks_per_client=25,
    pause_seconds=10,
    faults=12,
    longest_down_seconds=250,
    always=("crash after isolation",),
    no_quorums=True,
    crashes_at_merged_parts=True,
)

# Sessions end all the time, with much to do.
RESTLESS = Plan(
    clients=3,
    pause_seconds=5,
    faults=25,
    interventions=15,
    always=(
        "expired session",
        "one lost reply",
        "slow workers",
        "network partition at a commit",
        "isolation and lost pull",
    ),
)

# Keeper responds to writes with an operation timeout, whether it has applied them or not.
KEEPER_TIMEOUTS = Plan(clients=3, pause_seconds=8, faults=25, partition_commands=5, always=("operation timeout",))

# Clients hang up in the middle of whatever they have asked for.
IMPATIENT = Plan(
    blocks_per_client=10,
    optimizes=10,
    interventions=12,
    partition_commands=15,
    pause_seconds=3,
    faults=15,
    longest_down_seconds=10,
    always=("cancelled statements", "early client retries"),
)

# Disks are also lost and files corrupted, sometimes with the last copy of some rows.
DESTRUCTIVE = Plan(
    faults=14,
    destruction=True,
    always=("lost disk", "disk corruption"),
    table_settings=MappingProxyType(
        {"old_parts_lifetime": "60", "cleanup_delay_period": "5", "max_cleanup_delay_period": "20"}
    ),
)

# Replicas leave, are dropped and join, while the log is cut and old parts go.
CHANGING_MEMBERS = Plan(
    clients=3,
    pause_seconds=15,
    faults=24,
    member_changes=5,
    table_settings=DESTRUCTIVE.table_settings,
)

# Partitions and parts are dropped, detached, attached and replaced among all the rest.
DROPPING = Plan(clients=4, blocks_per_client=15, pause_seconds=3, faults=12, partition_commands=30)

# Nearly every insert asks for a quorum, and members or the writer itself are gone before it is reached.
QUORUMS = Plan(
    clients=4,
    pause_seconds=10,
    faults=24,
    longest_down_seconds=150,
    always=("writer crash before replication", "writer restart during a quorum", "crash", "lagging follower"),
    quorums=True,
    reads=60,
)

# Many concurrent clients, so that slow requests overlap with other inserts and merges.
CROWDED = Plan(
    clients=4,
    optimizes=15,
    interventions=15,
    pause_seconds=3,
    faults=20,
    longest_down_seconds=20,
    always=("delayed commit", "network delay and loss"),
)

# Whatever can be merged is merged at once, while blocks come in late and replicas learn late of it.
MERGING = Plan(
    clients=4,
    blocks_per_client=10,
    interventions=12,
    pause_seconds=3,
    faults=12,
    longest_down_seconds=20,
    late_blocks=True,
    two_stops=True,
    table_settings=MappingProxyType({"merge_selector_base": "1"}),
)

# Materialized views on the table; replicas crash between it and them. The windows hold all that is tried.
VIEWS = Plan(
    blocks_per_client=10,
    pause_seconds=8,
    views=True,
    table_settings=MappingProxyType({"replicated_deduplication_window_seconds": "604800"}),
)

# The views come and go meanwhile, on all replicas or on one.
CHANGING_VIEWS = replace(VIEWS, view_changes=12, blocks_per_client=15)


@dataclass(frozen=True, slots=True)
class PlainPlan:
    """The size of a run with one non-replicated table."""

    clients: int = 2
    blocks_per_client: int = 15
    statements: int = 30
    window_changes: int = 3
    restarts: int = 3
    pause_seconds: int = 4
    faults: int = 20
    longest_down_seconds: int = 15
    always: tuple[str, ...] = ("power loss",)


PLAIN = PlainPlan()

_QUICK_CLEANUP = {
    "finished_mutations_to_keep": "1",
    "old_parts_lifetime": "10",
    "cleanup_delay_period": "10",
    "max_cleanup_delay_period": "20",
}


@dataclass(frozen=True, slots=True)
class MutationPlan:
    """Mutations among inserts and other `statements`, such as partition commands. Other fields are as in `Plan`."""

    replicated: bool = True
    clients: int = 2
    blocks_per_client: int = 6
    mutations: int = 8
    alters: int = 0
    statements: int = 5
    interventions: int = 3
    pause_seconds: int = 4
    faults: int = 10
    longest_down_seconds: int = 20
    quorums: bool = False
    destruction: bool = False
    always: tuple[str, ...] = ("delayed commit", "one lost reply")
    table_settings: Mapping[str, str] = field(default_factory=lambda: MappingProxyType(_QUICK_CLEANUP))
    merging: MergingMode | None = None  # if set, the table has this engine and a TTL
    table_statements: int = 0
    faults_statements: bool = False  # the commits of partition commands are late or lost


MUTATING = (
    MutationPlan(),
    MutationPlan(always=("delayed commit", "cancelled statements", "network delay and loss")),
    MutationPlan(
        quorums=True,
        pause_seconds=8,
        longest_down_seconds=60,
        always=("writer crash before replication", "delayed commit"),
    ),
    MutationPlan(destruction=True, always=("lost disk", "disk corruption")),
    MutationPlan(  # replicas are marked lost, and clone others
        pause_seconds=20,
        faults=6,
        longest_down_seconds=150,
        always=("crash after isolation",),
        table_settings={**_QUICK_CLEANUP, "min_replicated_logs_to_keep": "3", "max_replicated_logs_to_keep": "5"},
    ),
    MutationPlan(statements=20, pause_seconds=2, faults=4, faults_statements=True),
)
ENGINES = tuple(
    MutationPlan(blocks_per_client=5, mutations=3, faults=8, merging=mode, table_settings={**_QUICK_CLEANUP, **ttl})
    for mode in (MergingMode.ORDINARY, MergingMode.REPLACING, MergingMode.SUMMING, MergingMode.COLLAPSING)
    for ttl in ({"merge_with_ttl_timeout": "20"}, {"ttl_only_drop_parts": "1"})
)
TABLE_STATEMENTS = tuple(replace(each, mutations=3, table_statements=12) for each in (*MUTATING[:2], ENGINES[0]))
MUTATING_PLAIN = MutationPlan(
    replicated=False,
    blocks_per_client=10,
    mutations=20,
    statements=15,
    pause_seconds=6,
    longest_down_seconds=3,
    always=("power loss",),
)
# ALTERs end early in plans with long outages: a later one would repair a replica that has missed some.
ALTERING = tuple(
    replace(each, mutations=4, alters=5 if each.longest_down_seconds > 60 else 12)
    for each in (*MUTATING[:5], MUTATING_PLAIN, MutationPlan(always=("crash in an ALTER",)))
)


PLANS: Mapping[str, Plan] = MappingProxyType(
    {
        "standard": Plan(),
        "forgetful": FORGETFUL,
        "left-behind": LEFT_BEHIND,
        "destructive": DESTRUCTIVE,
        "changing-members": CHANGING_MEMBERS,
        "tree-lost": TREE_LOST,
        "dropping": DROPPING,
        "quorums": QUORUMS,
        "crowded": CROWDED,
        "merging": MERGING,
        "restless": RESTLESS,
        "keeper-timeouts": KEEPER_TIMEOUTS,
        "impatient": IMPATIENT,
        "views": VIEWS,
        "changing-views": CHANGING_VIEWS,
    }
)
"""The plans by name."""
