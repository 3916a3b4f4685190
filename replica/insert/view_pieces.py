"""The parts that an inserted block makes in the target of a materialized view."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

import pyarrow as pa

from replica.dedup.info import DeduplicationInfo
from replica.insert.dependents import Dependent, Passage
from replica.insert.piece import Piece, Recipe, pieces_of
from replica.metadata.table_structure import TableStructure
from replica.runtime.environment import PartCodec

Produced = dict[tuple[str, ...], pa.Table]
"""The rows of one block after each chain of views; `()` has those of the table itself.

Each view runs once, so a later view sees the same now() or rand() that its source table stored.
"""


def view_rows(dependent: Dependent, produced: Produced) -> pa.Table:
    """Run the last view of a chain over the rows of the one before, and add the result to `produced`."""
    produced[dependent.views] = rows = dependent.passages[-1].rows(produced[dependent.views[:-1]])
    return rows


def view_pieces(
    dependent: Dependent,
    info: DeduplicationInfo,
    produced: Produced,
    structure: TableStructure,
    codec: PartCodec,
    *,
    deduplicated: bool,
    max_partitions: int = 0,
) -> list[Piece]:
    """Return the parts as `pieces_of` does, and add to `produced`. Raises as `Passage.rows`."""
    view_rows(dependent, produced)
    views, anchor = dependent.views, 0
    for length, passage in enumerate(dependent.passages, start=1):
        if passage.through_alias:
            info, anchor = info.reanchored(produced[views[:length]]), length
    source = produced[views[:anchor]]
    derive = partial(_derive, dependent.passages[anchor:], source, produced[views])
    recipe = Recipe(structure, codec, derive, row_by_row=False)
    return pieces_of(recipe, info, deduplicated=deduplicated, max_partitions=max_partitions, rows=source)


def _derive(passages: Sequence[Passage], source: pa.Table, result: pa.Table, rows: pa.Table) -> pa.Table:
    """Run the views again only for a block from which duplicates were removed."""
    if rows is source:
        return result
    for passage in passages:
        rows = passage.rows(rows)
    return rows
