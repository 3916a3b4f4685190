"""What the SQL engine's read-only copy of a MergeTree table keeps of its definition."""

from __future__ import annotations

import re
from dataclasses import replace

from replica.api.commands import CreateTable, Engine
from replica.definition.metadata.clauses import elements_text, engine_full
from replica.definition.metadata.merging import COPY_SETTINGS

# The settings that decide what a SELECT reads or returns.
_KEPT = re.compile(
    r"allow_(?!remote|s3)|index_granularity|add_minmax_index|max_partitions_to_read|enable_mixed_granu"
)
_SETTINGS = {
    **COPY_SETTINGS,
    **dict.fromkeys(("allow_nullable_key", "allow_floating_point_partition_key", "allow_suspicious_indices"), "1"),
    **dict.fromkeys(("deduplicate_merge_projection_mode", "lightweight_mutation_projection_mode"), "rebuild"),
    "check_sample_column_is_correct": "0",
    "ratio_of_defaults_for_sparse_serialization": "1",  # counting the defaults slows down each load
    "max_suspicious_broken_parts": "0",  # fail instead of detaching a part
}
_PERSISTED = ("_block_number", "_block_offset")


def mirrored_clauses(table: CreateTable) -> dict[str, str]:
    """Return the keys that `DescribeStorage` gives the mirror.

    The copy has no TTL and never merges. Its constraints are not checked, because old rows may violate them.
    """
    settings = {name: text for name, text in table.settings.items() if _KEPT.match(name)} | _SETTINGS
    constraints = tuple(replace(each, kind="ASSUME") for each in table.constraints)
    copy = replace(
        table, columns=(), constraints=constraints, engine=Engine.MERGE_TREE, ttl="", settings=settings, log_engine=""
    )
    enabled = [each for each in _PERSISTED if table.settings.get(f"enable{each}_column", "0") not in ("0", "false")]
    return {
        "mirror_elements": elements_text(copy)[1:-1],
        "mirror_engine": engine_full(copy),
        "unstored_columns": " ".join(enabled),
    }
