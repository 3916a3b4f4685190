"""Replica settings that vary between runs: pool sizes, release and deduplication id version."""

from __future__ import annotations

from types import MappingProxyType

from clickhouse_sim.simulation.harness.cluster import DEFAULTS
from replica.dedup.hashes import DeduplicationVersion
from replica.definition.metadata.settings import ServerSettings

# The default, or so few that entries wait for slots. The bandwidths allow a few small parts a second.
POOLS = (
    DEFAULTS,
    ServerSettings(background_fetches_pool_size=1),
    ServerSettings(background_pool_size=1, background_merges_mutations_concurrency_ratio=1),
    ServerSettings(
        background_fetches_pool_size=1,
        background_pool_size=1,
        background_merges_mutations_concurrency_ratio=1,
        max_replicated_fetches_network_bandwidth_for_server=3000,
        max_replicated_sends_network_bandwidth_for_server=4000,
    ),
)
# How often an insert tries again: as by default, or so seldom that the commit of one may end unknown.
RETRIES = (DEFAULTS.insert_keeper_max_retries, DEFAULTS.insert_keeper_max_retries, 2)
# Of an older release: it neither writes OPTIMIZE … DEDUPLICATE BY into the log nor copies it from there.
OLDER = MappingProxyType({"max_log_entry_format_version": "5"})


# An upgrade goes through these steps, each with replicas of two versions at most; to leave out the middle one would
# let a retry through.
STEPS_OF_AN_UPGRADE = (
    (DeduplicationVersion.OLD_SEPARATE_HASHES,),
    (DeduplicationVersion.OLD_SEPARATE_HASHES, DeduplicationVersion.COMPATIBLE_DOUBLE_HASHES),
    (DeduplicationVersion.COMPATIBLE_DOUBLE_HASHES, DeduplicationVersion.NEW_UNIFIED_HASH),
    (DeduplicationVersion.NEW_UNIFIED_HASH,),
)

# Of a table that is not replicated, in ids: a block has two. Its log begins a new file at twice as many lines.
LOCAL_WINDOWS = (4, 8, 16, 100)

# Request size limits that force replicas to split their work, but leave room for the multis that must be atomic.
FITS_INSERT_BYTES = 2048
FITS_CREATE_BYTES = 6144
