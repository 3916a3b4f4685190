"""Which pool executes a log entry, and the pool's names in system.metrics (ClickHouse: CurrentMetrics.cpp)."""

from __future__ import annotations

from enum import StrEnum
from typing import NamedTuple

from replica.protocol.log_entry import INSERT_TYPES, MERGE_TYPES


class PoolKind(StrEnum):
    FETCH = "fetch"
    MERGE = "merge"  # also mutations
    COMMON = "common"


class PoolMetrics(NamedTuple):
    used: str
    size: str


POOL_METRICS = {
    PoolKind.FETCH: PoolMetrics("BackgroundFetchesPoolTask", "BackgroundFetchesPoolSize"),
    PoolKind.MERGE: PoolMetrics("BackgroundMergesAndMutationsPoolTask", "BackgroundMergesAndMutationsPoolSize"),
    PoolKind.COMMON: PoolMetrics("BackgroundCommonPoolTask", "BackgroundCommonPoolSize"),
}


def pool_of(entry_type: str) -> PoolKind:
    """Return the pool for entries of this type."""
    if entry_type in INSERT_TYPES:
        return PoolKind.FETCH
    if entry_type in MERGE_TYPES:
        return PoolKind.MERGE
    return PoolKind.COMMON
