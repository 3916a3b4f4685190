"""Maps the plan names of `chsim simulate` to plans, and each kind of plan to its workload."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from types import MappingProxyType
from typing import Any

from clickhouse_sim.simulation.harness.workload import Workload, WorkloadPlan
from clickhouse_sim.simulation.ingest import dedupe_scenario as dedupe
from clickhouse_sim.simulation.ingest import partition_log_scenario as partition_log
from clickhouse_sim.simulation.model.plans import (
    ALTERING,
    ENGINES,
    MUTATING,
    MUTATING_PLAIN,
    PLAIN,
    PLANS,
    TABLE_STATEMENTS,
    MutationPlan,
    PlainPlan,
    Plan,
)
from clickhouse_sim.simulation.runners.ddl_queue import DdlPlan, DdlWorkload
from clickhouse_sim.simulation.runners.keeper_map import KeeperMapPlan, KeeperMapWorkload
from clickhouse_sim.simulation.runners.mutating import MutationWorkload
from clickhouse_sim.simulation.runners.non_replicated import PlainWorkload
from clickhouse_sim.simulation.runners.part_moves import PartMovePlan, PartMoveWorkload
from clickhouse_sim.simulation.runners.replicated import ReplicatedWorkload
from clickhouse_sim.simulation.runners.replicated_database import DatabasePlan, DatabaseWorkload
from clickhouse_sim.simulation.runners.sharded_inserts import ShardedInsertWorkload, ShardedPlan

WORKLOADS: Mapping[type, type[Workload[Any]]] = MappingProxyType(
    {
        Plan: ReplicatedWorkload,
        PlainPlan: PlainWorkload,
        MutationPlan: MutationWorkload,
        KeeperMapPlan: KeeperMapWorkload,
        DdlPlan: DdlWorkload,
        DatabasePlan: DatabaseWorkload,
        PartMovePlan: PartMoveWorkload,
        ShardedPlan: ShardedInsertWorkload,
        dedupe.DedupePlan: dedupe.DedupeWorkload,
        partition_log.PartitionLogPlan: partition_log.PartitionLogWorkload,
    }
)


@dataclass(frozen=True, slots=True)
class OneOf:
    """The variants of a plan. A run's first draw chooses one."""

    plans: tuple[WorkloadPlan, ...]


AnyPlan = WorkloadPlan | OneOf

ALL_PLANS: Mapping[str, AnyPlan] = MappingProxyType(
    {
        **PLANS,
        "plain": PLAIN,
        "mutating": OneOf(MUTATING),
        "mutating-plain": MUTATING_PLAIN,
        "altering": OneOf(ALTERING),
        "engines": OneOf(ENGINES),
        "table-statements": OneOf(TABLE_STATEMENTS),
        "keeper-map": KeeperMapPlan(),
        "ddl": DdlPlan(),
        "replicated-database": DatabasePlan(),
        "part-moves": PartMovePlan(),
        "sharded-inserts": ShardedPlan(),
        "dedupe": OneOf((dedupe.IN_MEMORY, dedupe.DURABLE, dedupe.FULL)),
        "partition-log": OneOf((partition_log.WITHOUT_CACHE, partition_log.STANDARD, partition_log.CROWDED)),
    }
)
"""The plans by name."""
