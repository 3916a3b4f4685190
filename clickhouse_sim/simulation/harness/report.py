"""Statistics of a simulation run."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from clickhouse_sim.simulation.world.world import World


@dataclass(frozen=True, slots=True)
class Course:
    """The fields of `Report` that are available at any moment, also in a failed run."""

    simulated_seconds: float
    faults: dict[str, int]
    rates: dict[str, int]
    sometimes: dict[str, int]


@dataclass(frozen=True, slots=True)
class RunReport:
    """The fields that begin every plan's report. Equal seeds give equal reports."""

    seed: int
    trace_hash: str
    simulated_seconds: float


def run_fields(seed: int, world: World[Any]) -> tuple[int, str, float]:
    """Return the fields of `RunReport` at this moment."""
    return seed, world.trace.digest(), world.now()


@dataclass(frozen=True, slots=True)
class Report(RunReport):
    """A run of a replicated table. `rates` are the weights of the enabled faults, and `faults` counts those injected.

    `trimmed_entries` were trimmed from the log; `lost_replicas` counts the times that one was marked lost, and
    cloned; `stored_again` the parts of blocks that were stored once more because their ids had been evicted
    meanwhile; `rewritten_parts` were rewritten without the rows that were there already. `partition_entries` are
    those that dropped, attached or replaced something. `lost_parts` were replaced by empty ones, and `missing_rows`
    were acknowledged and are lost. `sometimes` says how often each of the states in `sometimes.py` was reached.
    """

    callbacks: int
    faults: dict[str, int]
    rates: dict[str, int]
    acknowledged: dict[int, str]
    trimmed_entries: int
    lost_replicas: int
    forgotten_ids: int
    stored_again: int
    rewritten_parts: int
    deduplication_versions: dict[str, str]
    partition_entries: int
    lost_parts: int
    missing_rows: int
    sometimes: dict[str, int]
