"""The result of a merge, for replicated and non-replicated tables (ClickHouse: MergeTask.cpp)."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from replica.metadata.table_structure import TableStructure
from replica.protocol.part_name import PartName
from replica.runtime.environment import PartCodec, PartFiles
from replica.storage.current_rows import read_as_current
from replica.storage.engine_merge import combined_rows
from replica.storage.expiry import part_with_ttl
from replica.storage.merge_rows import merge_rows
from replica.storage.part_files import PartImage


@dataclass(frozen=True, slots=True)
class MergeTask:
    """What determines the result, apart from the table's structure and the rows."""

    sources: tuple[PartName, ...]
    deduplicate: bool
    deduplicate_by: tuple[str, ...]
    cleanup: bool
    ttl_time: int | None  # None keeps expired data


def merged_image(
    structure: TableStructure, codec: PartCodec, task: MergeTask, files: Sequence[PartFiles]
) -> PartImage:
    """Return the merged part: a pure job for `Workers`, with the same result on every replica."""
    tables = [read_as_current(each, structure.schema, codec) for each in files]
    if structure.merging.mode:
        parts = zip((name.level for name in task.sources), tables, strict=True)
        tables = [combined_rows(structure, parts, cleanup=task.cleanup)]
    rows = merge_rows(tables, structure.sorting_key, task.deduplicate, task.deduplicate_by)
    return part_with_ttl(rows, structure, codec, task.ttl_time)
