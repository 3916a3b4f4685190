"""Merge sorted sources while holding about one batch of each. The rows and their order are those of `merge_rows`."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

import numpy as np
import pyarrow as pa

from replica.definition.expression.key import Key, sort_order


class NotSorted(Exception):
    """A source is not in the order of the key, as when a part was attached from a table with another key."""


class _Source:
    """`rows` have been read and not yet merged. Unless the source has `ended`, there are at least two."""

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
    """Yield the merged rows of sources whose batches have about `batch_rows` rows. Raises NotSorted."""
    left = [_Source(each, schema, batch_rows // 2) for each in sources]
    while left := [each for each in left if each.rows.num_rows]:
        yield _merge_step(_contributing(left, key), key)


def regrouped(batches: Iterable[pa.Table], min_rows: int) -> Iterator[pa.Table]:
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
