"""The setting `max_partitions_per_insert_block`; 0 means no limit.

ClickHouse (MergeTreeDataWriter.cpp, `buildScatterSelector`) refuses more than 100 partitions by default. When the
setting is not given, such a block gets a warning here and is refused only above 1,000, so that released scripts work.
"""

from __future__ import annotations

from dataclasses import replace

from replica.api.commands import InsertOptions, PartOutcome

CLICKHOUSE_DEFAULT = 100
_LIMIT_IF_UNSET = 1000


def partition_limit(options: InsertOptions) -> int:
    limit = options.max_partitions_per_insert_block
    return _LIMIT_IF_UNSET if limit is None else limit


def with_partition_warning(parts: tuple[PartOutcome, ...], options: InsertOptions) -> tuple[PartOutcome, ...]:
    """Add a warning to the first part if ClickHouse would have refused the block."""
    if options.max_partitions_per_insert_block is not None or len(parts) <= CLICKHOUSE_DEFAULT:
        return parts
    warning = (
        f"the block has {len(parts)} partitions, and ClickHouse refuses more than {CLICKHOUSE_DEFAULT} by default. "
        "Use a coarser PARTITION BY, or set max_partitions_per_insert_block"
    )
    return replace(parts[0], warning="; ".join(filter(None, (parts[0].warning, warning)))), *parts[1:]
