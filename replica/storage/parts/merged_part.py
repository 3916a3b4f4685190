"""Build the part that results from a merge, for replicated and non-replicated tables.

Each replica executes a merge by itself, and their checksums must then match. The result therefore depends only on the
source parts, the table's structure and the `MergeTask`. A large merge that only sorts runs in batches, to bound its
memory.

ClickHouse: MergeTask.cpp, MergingSortedAlgorithm.cpp, DistinctSortedTransform.cpp.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass

from replica.api.commands import MergingMode
from replica.definition.metadata.table_structure import TableStructure
from replica.protocol.part_name import PartName
from replica.storage.parts.current_rows import (
    absent_columns,
    batches_as_current,
    check_rewritable,
    existing_rows,
    read_as_current,
    stored_without,
)
from replica.storage.parts.engine_merge import combined_rows
from replica.storage.parts.expiry import ended_rules, part_with_ttl
from replica.storage.parts.merge_batches import NotSorted, merge_batches, regrouped
from replica.storage.parts.merge_rows import merge_rows
from replica.storage.parts.part_files import BATCH_ROWS, PartImage, build_large_part, checked_header, claimed_rows
from replica.storage.runtime.environment import PartCodec, PartFiles

_MAX_SHARES = 16  # the sources share one batch, but tiny shares would make the merge slow


@dataclass(frozen=True, slots=True)
class MergeTask:
    """The parameters of one merge. With the table's structure and the rows, they determine its result."""

    sources: tuple[PartName, ...]
    deduplicate: bool
    deduplicate_by: tuple[str, ...]
    cleanup: bool
    ttl_time: int | None  # None keeps expired data
    is_wide: bool = False


def merged_image(
    structure: TableStructure, codec: PartCodec, task: MergeTask, files: Sequence[PartFiles]
) -> PartImage:
    """Return the merged part: a pure job for `Workers`, with the same result on every replica."""
    absent = _left_absent(structure, task, files)
    only_sorts = not (structure.merging.mode or structure.ttl_rules or task.deduplicate)
    if only_sorts and sum(map(claimed_rows, files)) > BATCH_ROWS:
        with suppress(NotSorted):
            return _merged_in_batches(structure, codec, files, absent, is_wide=task.is_wide)
    tables = [read_as_current(each, structure.schema, codec) for each in files]
    if structure.merging.mode:
        parts = list(zip((name.level for name in task.sources), tables, strict=True))
        tables = [combined_rows(structure, parts, cleanup=task.cleanup)]
    rows = merge_rows(tables, structure.sorting_key, task.deduplicate, task.deduplicate_by)
    ended = ended_rules(structure, files, task.ttl_time, is_wide=task.is_wide)
    return part_with_ttl(rows, structure, codec, task.ttl_time, ended, absent)


def _left_absent(structure: TableStructure, task: MergeTask, files: Sequence[PartFiles]) -> set[str]:
    """Return the columns without a default that no source has and that the merge does not need."""
    schema = structure.schema
    if structure.merging.mode in (MergingMode.SUMMING, MergingMode.AGGREGATING):
        return set()
    absent = set.intersection(*(absent_columns(each, schema) for each in files))
    needed = {name for key in structure.sorting_key.expressions for name in key.columns}
    needed.update(task.deduplicate_by, *(dict(rule.assignments) for rule in structure.ttl_rules))
    return {name for name in absent - needed if schema.column(name).default is None}


def _merged_in_batches(
    structure: TableStructure, codec: PartCodec, files: Sequence[PartFiles], absent: set[str], *, is_wide: bool
) -> PartImage:
    schema, stored = structure.schema, stored_without(structure.schema, absent)
    for part in files:
        checked_header(part, codec)  # so that a corrupted version is reported as corruption
        check_rewritable(part, schema)
    rows = BATCH_ROWS // min(len(files), _MAX_SHARES)
    sources = [batches_as_current(each, schema, codec, stored.names, rows) for each in files]
    merged = merge_batches(sources, stored.arrow_schema, structure.sorting_key, rows)
    count = sum(existing_rows(each, schema, codec) for each in files)
    return build_large_part(regrouped(merged, BATCH_ROWS // 2), count, stored, codec, is_wide=is_wide)
