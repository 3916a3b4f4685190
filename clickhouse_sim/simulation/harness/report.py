"""Statistics of a simulation run."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Course:
    """The fields of `Report` that are available at any moment, also in a failed run."""

    simulated_seconds: float
    faults: dict[str, int]
    rates: dict[str, int]
    sometimes: dict[str, int]


@dataclass(frozen=True, slots=True)
class Report:
    """What a history was: equal seeds give equal reports.

    `rates` are the shares of the kinds of faults that it had, and `faults` how many of each there were.

    `trimmed_entries` were trimmed from the log; `lost_replicas` counts the times that one was marked lost, and
    cloned; `stored_again` the parts of blocks that were stored once more because their ids had been evicted
    meanwhile; `rewritten_parts` were rewritten without the rows that were there already. `partition_entries` are
    those that dropped, attached or replaced something. `lost_parts` were replaced by empty ones, and `missing_rows`
    were acknowledged and are lost. `sometimes` says how often each of the states in `sometimes.py` was reached.
    """

    seed: int
    trace_hash: str
    simulated_seconds: float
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
