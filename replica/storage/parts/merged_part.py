"""Build the part that results from a merge, for replicated and non-replicated tables.

Each replica executes a merge by itself, and their checksums must then match. The result therefore depends only on the
source parts, the table's structure and the `MergeTask`. A large merge that only sorts runs in batches, to bound its
memory.

ClickHouse: MergeTask.cpp, MergingSortedAlgorithm.cpp, DistinctSortedTransform.cpp.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from replica.api.commands import MergingMode
from replica.definition.expression.key import Key, sort_block, sort_order
from replica.definition.metadata.table_structure import TableStructure
from replica.protocol.part_name import PartName
from replica.protocol.quoting import backquote_if_needed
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
    if structure.merging.mode in (MergingMode.SUMMING, MergingMode.AGGREGATING, MergingMode.COALESCING):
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
    return build_large_part(_regrouped(merged, BATCH_ROWS // 2), count, stored, codec, is_wide=is_wide)


# --- merging in memory ---------------------------------------------------------------------------------------


def merge_rows(
    tables: Sequence[pa.Table], key: Key, deduplicate: bool = False, deduplicate_by: tuple[str, ...] = ()
) -> pa.Table:
    """Return the rows of all `tables`, sorted by the key. The tables have one schema, and are in block order.

    The sort is stable: of rows with equal keys, those of the earlier part come first. `deduplicate` keeps the first
    of rows that are equal in all columns, or in those of `deduplicate_by`, even if they are not adjacent. Floats in a
    key column are equal if they sort as equal, and other floats only if all their bits are.
    """
    rows = sort_block(pa.concat_tables(tables), key)
    if not deduplicate:
        return rows
    return _first_of_equal(rows, deduplicate_by or tuple(rows.column_names), key)


def _first_of_equal(rows: pa.Table, names: Sequence[str], key: Key) -> pa.Table:
    in_key = [expression.text for expression in key.expressions]
    columns = [_comparable(rows[name], backquote_if_needed(name) in in_key) for name in names]
    positions = [str(position) for position in range(len(columns))]
    numbered = pa.table([*columns, pa.array(np.arange(rows.num_rows))], names=[*positions, "row"])
    firsts = numbered.group_by(positions, use_threads=False).aggregate([("row", "min")])["row_min"]
    return rows.take(pa.array(np.sort(firsts.to_numpy())))


def _comparable(column: pa.ChunkedArray, in_key: bool) -> pa.ChunkedArray:
    """Convert a column so that Arrow's `group_by` applies the equality of `merge_rows`."""
    if pa.types.is_nested(column.type):
        return _by_value(column)
    return _by_order(column) if in_key else column


def _by_value(column: pa.ChunkedArray) -> pa.ChunkedArray:
    """Represent nested values as text, which Arrow can group by. NULLs are equal to each other."""
    return pa.chunked_array([pa.array([repr(value) for value in column.to_pylist()], pa.large_string())])


def _by_order(column: pa.ChunkedArray) -> pa.ChunkedArray:
    """Normalize the floats that sort as equal but differ in their bits: 0 and -0, and all NaNs."""
    if not pa.types.is_floating(column.type):
        return column
    zero, nan = pa.scalar(0.0, column.type), pa.scalar(float("nan"), column.type)
    return pc.if_else(pc.is_nan(column), nan, pc.if_else(pc.equal(column, zero), zero, column))


# --- merging in batches --------------------------------------------------------------------------------------


class NotSorted(Exception):
    """A source is not in the order of the key, as when a part was attached from a table with another key."""


class _Source:
    """One part during a merge in batches.

    `rows` have been read and not yet merged. Unless the source has `ended`, there are at least two, because each step
    leaves the last one for the next.
    """

    def __init__(self, batches: Iterable[pa.Table], schema: pa.Schema, min_rows: int) -> None:
        self._batches = iter(batches)
        self._min_rows = max(2, min_rows)
        self.rows = schema.empty_table()
        self.ended = False
        self.advance(0)

    def advance(self, count: int) -> None:
        self.rows = self.rows.slice(count)
        while self.rows.num_rows < self._min_rows and not self.ended:
            if (batch := next(self._batches, None)) is None:
                self.ended = True
            else:
                self.rows = pa.concat_tables([self.rows, batch])


def merge_batches(
    sources: Sequence[Iterable[pa.Table]], schema: pa.Schema, key: Key, batch_rows: int
) -> Iterator[pa.Table]:
    """Yield the rows of `merge_rows`, in its order, while holding about one batch of each source.

    The batches of the sources have about `batch_rows` rows. Raises NotSorted.
    """
    left = [_Source(each, schema, batch_rows // 2) for each in sources]
    while left := [each for each in left if each.rows.num_rows]:
        yield _merge_step(_contributing(left, key), key)


def _regrouped(batches: Iterable[pa.Table], min_rows: int) -> Iterator[pa.Table]:
    """Join batches until each but the last has `min_rows` rows."""
    group: list[pa.Table] = []
    for batch in batches:
        group.append(batch)
        if sum(map(len, group)) >= min_rows:
            yield pa.concat_tables(group)
            group = []
    if group:
        yield pa.concat_tables(group)


def _contributing(sources: list[_Source], key: Key) -> list[_Source]:
    """Leave out the sources that start after the next step ends, so that disjoint ones are not sorted repeatedly."""
    ends = [pa.concat_tables([each.rows[:1], each.rows[-1:]]) for each in sources]
    _, ranks = _ranked(ends, key)
    bound = _bound(sources, ranks)
    return [each for each, (first, _) in zip(sources, ranks, strict=True) if first < bound]


def _merge_step(sources: list[_Source], key: Key) -> pa.Table:
    tables = [each.rows for each in sources]
    order, ranks = _ranked(tables, key)
    bound = _bound(sources, ranks)
    for source, own in zip(sources, ranks, strict=True):
        source.advance(int(np.searchsorted(own, bound)))
    rows = pa.concat_tables(tables)
    return rows[:bound] if order is None else rows.take(order[:bound])


def _bound(sources: list[_Source], ranks: list[np.ndarray]) -> int:
    """Return a rank that no unread row can precede.

    The last row read of each source stays for the next step, which thereby checks the order across batches.
    """
    lasts = [int(own[-1]) for source, own in zip(sources, ranks, strict=True) if not source.ended]
    return min(lasts, default=sum(map(len, ranks)))


def _ranked(tables: list[pa.Table], key: Key) -> tuple[pa.Array | None, list[np.ndarray]]:
    """Return `sort_order` of the concatenated tables, and for each table the positions of its rows in that order."""
    rows = pa.concat_tables(tables)
    order = sort_order(rows, key)
    positions = np.arange(rows.num_rows)
    if order is not None:
        positions[order.to_numpy()] = np.arange(rows.num_rows)
    ranks = np.split(positions, np.cumsum([len(each) for each in tables[:-1]], dtype=np.int64))
    if any((own[:-1] > own[1:]).any() for own in ranks):
        raise NotSorted
    return order, ranks
