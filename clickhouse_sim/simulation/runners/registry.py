"""Maps the plan names of `chsim simulate` to their runners."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from types import MappingProxyType

from clickhouse_sim.simulation.harness.recording import Recording
from clickhouse_sim.simulation.harness.report import Report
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
from clickhouse_sim.simulation.runners.ddl_queue import DdlPlan, DdlReport, simulate_ddl
from clickhouse_sim.simulation.runners.keeper_map import KeeperMapPlan, KeeperMapReport, simulate_keeper_map
from clickhouse_sim.simulation.runners.mutating import MutationReport, simulate_mutations
from clickhouse_sim.simulation.runners.non_replicated import PlainReport, simulate_plain
from clickhouse_sim.simulation.runners.part_moves import PartMovePlan, PartMoveReport, simulate_part_moves
from clickhouse_sim.simulation.runners.replicated import simulate
from clickhouse_sim.simulation.runners.replicated_database import DatabasePlan, simulate_database
from clickhouse_sim.simulation.runners.sharded_inserts import ShardedPlan, ShardedReport, simulate_sharded_inserts
from clickhouse_sim.simulation.world.tape import Tape

SinglePlan = (
    Plan
    | PlainPlan
    | MutationPlan
    | KeeperMapPlan
    | PartMovePlan
    | ShardedPlan
    | DdlPlan
    | DatabasePlan
    | dedupe.DedupePlan
    | partition_log.PartitionLogPlan
)
AnyReport = (
    Report
    | PlainReport
    | MutationReport
    | KeeperMapReport
    | PartMoveReport
    | ShardedReport
    | DdlReport
    | dedupe.DedupeReport
    | partition_log.PartitionLogReport
)


@dataclass(frozen=True, slots=True)
class OneOf:
    """Which of these plans a history has is its first draw."""

    plans: tuple[SinglePlan, ...]


AnyPlan = SinglePlan | OneOf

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


def play(seed: int, plan: AnyPlan, *, tape: Tape | None = None, recording: Recording | None = None) -> AnyReport:
    """Run the history of a seed, or of the tape. Raises PropertyBroken, DidNotConverge or SimulationError."""
    if isinstance(plan, OneOf):
        tape = Tape(seed) if tape is None else tape
        plan = tape.choose("plan", plan.plans)
    match plan:
        case PlainPlan():
            return simulate_plain(seed, plan, tape=tape, recording=recording)
        case MutationPlan():
            return simulate_mutations(seed, plan, tape=tape, recording=recording)
        case DdlPlan():
            return simulate_ddl(seed, plan, tape=tape, recording=recording)
        case DatabasePlan():
            return simulate_database(seed, plan, tape=tape, recording=recording)
        case ShardedPlan():
            return simulate_sharded_inserts(seed, plan, tape=tape, recording=recording)
        case PartMovePlan():
            return simulate_part_moves(seed, plan, tape=tape, recording=recording)
        case KeeperMapPlan():
            return simulate_keeper_map(seed, plan, tape=tape, recording=recording)
        case dedupe.DedupePlan():
            return dedupe.simulate_dedupe(seed, plan, tape=tape, recording=recording)
        case partition_log.PartitionLogPlan():
            return partition_log.simulate_partition_log(seed, plan, tape=tape, recording=recording)
    return simulate(seed, plan, tape=tape, recording=recording)
