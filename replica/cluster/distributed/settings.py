"""The settings of an INSERT that a Distributed table reads, and the options that it passes on to the shards."""

from __future__ import annotations

from dataclasses import dataclass, replace

from replica.api.commands import DeduplicateInsert, InsertOptions, RowSource
from replica.api.errors import BadArguments, TooLargeDistributedDepth
from replica.dedup.mode import deduplication_of
from replica.definition.metadata.distributed import typed_settings

LOAD_BALANCING = (
    *("random", "in_order", "first_or_random", "round_robin"),
    *("nearest_hostname", "hostname_levenshtein_distance"),
)


@dataclass(frozen=True, slots=True)
class SendSettings:
    """ClickHouse's names and defaults. Times are in seconds, unless the name ends with `_ms`."""

    distributed_foreground_insert: bool = False
    distributed_background_insert_timeout: int = 0
    distributed_background_insert_sleep_time_ms: int = 100
    distributed_insert_skip_read_only_replicas: bool = False
    distributed_replica_max_ignored_errors: int = 0
    insert_shard_id: int = 0
    insert_distributed_one_random_shard: bool = False
    insert_allow_materialized_columns: bool = False
    prefer_localhost_replica: bool = True
    load_balancing: str = "random"
    load_balancing_first_offset: int = 0
    connections_with_failover_max_tries: int = 3
    max_replica_delay_for_distributed_queries: int = 300
    fallback_to_stale_replicas_for_distributed_queries: bool = True
    max_distributed_depth: int = 5
    handshake_timeout_ms: int = 10_000
    receive_timeout: float = 300.0
    min_insert_block_size_rows: int = 1_048_449
    min_insert_block_size_bytes: int = 268_402_944
    max_insert_block_size: int = 1_048_449
    use_strict_insert_block_limits: bool = False

    @classmethod
    def of(cls, options: InsertOptions) -> SendSettings:
        """Raises BadArguments."""
        settings = cls(**typed_settings(cls, dict(options.view_settings)))
        if settings.load_balancing.lower() not in LOAD_BALANCING:
            raise BadArguments(f"Setting load_balancing must be one of {', '.join(LOAD_BALANCING)}")
        return settings

    @property
    def is_foreground(self) -> bool:
        return self.distributed_foreground_insert or bool(self.insert_shard_id)


def passed_on(options: InsertOptions, settings: SendSettings) -> InsertOptions:
    """Return the options of the INSERT that a shard receives. It has the user's token, and data instead of a SELECT.

    Raises TooLargeDistributedDepth, and as `deduplication_of`.
    """
    if 0 < settings.max_distributed_depth <= options.distributed_depth:
        raise TooLargeDistributedDepth("Maximum distributed depth exceeded: Distributed tables may form a cycle")
    if options.row_source is not RowSource.DATA:
        decided = DeduplicateInsert.ENABLE if deduplication_of(options).enabled else DeduplicateInsert.DISABLE
        options = replace(options, row_source=RowSource.DATA, deduplicate_insert=decided)
    return replace(options, distributed_depth=options.distributed_depth + 1, statement_id="", query_id="")
