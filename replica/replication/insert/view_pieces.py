"""Build the parts that an inserted block produces in the target of a materialized view."""

from __future__ import annotations

import math
from functools import partial

import pyarrow as pa

from replica.dedup.info import DeduplicationInfo
from replica.definition.metadata.table_structure import TableStructure
from replica.replication.insert.dependents import Dependent
from replica.replication.insert.piece import Piece, Recipe, pieces_of
from replica.storage.runtime.environment import PartCodec
from replica.storage.runtime.insert_memory import BLOCK_COPIES, require_memory


class Produced:
    """One block's rows after each chain of views. The empty chain holds the rows of the table itself.

    A view runs only once per input, so a later view sees the now() or rand() that its source table stored.
    """

    def __init__(self, stored: pa.Table) -> None:
        self.rows: dict[tuple[str, ...], pa.Table] = {(): stored}
        self._runs: dict[tuple[str, ...], list[tuple[pa.Table, pa.Table]]] = {}

    def through(self, dependent: Dependent, first: int, rows: pa.Table) -> pa.Table:
        """Pass rows, which may be a block without its duplicates, through a chain's views from `first` on."""
        for length, passage in enumerate(dependent.passages[first:], start=first + 1):
            runs = self._runs.setdefault(dependent.views[:length], [])
            result = next((output for given, output in runs if given is rows or given.equals(rows)), None)
            if result is None:
                result = passage.rows(rows)
                runs.append((rows, result))
            rows = result
        return rows


def view_rows(dependent: Dependent, produced: Produced) -> pa.Table:
    """Return the rows that the whole block produces in a view's target, and add them to `produced`."""
    produced.rows[dependent.views] = rows = produced.through(dependent, 0, produced.rows[()])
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
    optimize: bool = True,
    memory_mib: float = math.inf,
) -> list[Piece]:
    """Return the parts like `pieces_of`, and update `produced`. Raises like `Passage.rows` and `require_memory`."""
    require_memory(BLOCK_COPIES * view_rows(dependent, produced).nbytes, memory_mib)
    views, anchor = dependent.views, 0
    for length, passage in enumerate(dependent.passages, start=1):
        if passage.through_alias:
            info, anchor = info.reanchored(produced.rows[views[:length]]), length
    source = produced.rows[views[:anchor]]
    derive = partial(produced.through, dependent, anchor)
    recipe = Recipe(structure, codec, derive, row_by_row=False, optimize=optimize)
    return pieces_of(recipe, info, deduplicated=deduplicated, max_partitions=max_partitions, rows=source)
