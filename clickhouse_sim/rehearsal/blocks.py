"""Placeholder parts, whose rows are the block ranges of the real parts.

Block numbers are cut into ranges at the ends of every part that the snapshot names. A row is the index of one range.
It keeps its identity through merges, mutations and ATTACH, so counting rows shows loss and duplication.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Iterable, Iterator
from itertools import pairwise
from math import inf
from typing import NamedTuple

import pyarrow as pa

from clickhouse_sim.inspector.diagnosis.recovery.rollbacks import find_rollback
from clickhouse_sim.inspector.model.entries import decode_detached
from clickhouse_sim.inspector.model.table import Table
from replica.api.commands import ColumnDefinition
from replica.protocol.part_name import PartName
from replica.schema import TableSchema
from replica.storage.parts.part_codec import ArrowCodec
from replica.storage.parts.part_files import PartImage, build_part, read_part
from replica.storage.runtime.environment import PartFiles

COLUMN = ColumnDefinition("blocks", "UInt32")


class BlockRange(NamedTuple):
    partition: str
    first: int
    last: int


class Blocks:
    """The rows of the placeholders. `merges` has the sources of each merge, between which no number has rows."""

    def __init__(self, parts: Iterable[PartName], merges: Iterable[Iterable[PartName]], schema: TableSchema) -> None:
        spans = {_span(part) for part in parts}
        self.ranges = _cut(spans)
        self._schema = schema
        self._images: dict[tuple[int, ...], PartImage] = {}
        gaps = {
            BlockRange(before.partition, before.last + 1, after.first - 1)
            for sources in merges
            for before, after in pairwise(sorted(map(_span, sources)))
        }
        # A gap that is not exactly one unnamed range has a part that the merge missed, and its rows count.
        self._unused = {row for row, each in enumerate(self.ranges) if each in gaps and each not in spans}

    def rows(self, part: PartName) -> list[int]:
        """Return the rows of a part, or those inside a range to drop."""
        return [row for row in self._inside(_span(part)) if row not in self._unused]

    def image(self, part: PartName) -> PartImage:
        if (rows := tuple(self.rows(part))) not in self._images:
            table = pa.table([rows], self._schema.stored.arrow_schema)
            self._images[rows] = build_part(table, self._schema, ArrowCodec())
        return self._images[rows]

    def joined(self, rows: Iterable[int]) -> list[BlockRange]:
        """Return the ranges of the rows in order, with adjacent ones joined."""
        found: list[BlockRange] = []
        for each in (self.ranges[row] for row in sorted(rows)):
            if found and (found[-1].partition, found[-1].last + 1) == (each.partition, each.first):
                each = each._replace(first=found.pop().first)
            found.append(each)
        return found

    def _inside(self, span: BlockRange) -> range:
        start = bisect_left(self.ranges, (span.partition, span.first))
        return range(start, bisect_right(self.ranges, (span.partition, span.last + 1)))


def inserts_with_reused_numbers(table: Table) -> list[PartName]:
    """Return the inserts that got the block number of an older part, as after ZooKeeper was restored from a backup.

    Their placeholders would have the rows of that part.
    """
    inserts = _insert_times(table).items()
    return sorted(
        {new for part, since in _older_parts(table) for new, time in inserts if time > since and part.contains(new)}
    )


def _older_parts(table: Table) -> Iterator[tuple[PartName, float]]:
    """Yield the parts that these znodes do not know, each with the time since which its numbers may be reused."""
    sessions = {
        replica: table.node(f"replicas/{replica.name}/is_active").stat.ctime / 1000 or inf
        for replica in table.replicas
    }
    is_rolled_back = find_rollback(table) is not None
    for replica, server in ((replica, replica.server) for replica in table.replicas if replica.server):
        for reason, part in (decode_detached(row["name"]) for row in server.detached or ()):
            if part and reason == "ignored":  # the replica moved it when it started
                yield part, sessions[replica]
        if is_rolled_back:  # no session outlives a restore
            yield from ((part, min(sessions.values())) for part in server.active_parts if not replica.has(part))


def _insert_times(table: Table) -> dict[PartName, float]:
    """Return when each insert was committed, for those that every replica with their rows still has registered.

    Otherwise the first registration may be gone, and the others are those of later fetches.
    """
    times = {}
    for part in {part for replica in table.replicas for part in replica.registered}:
        paths = [replica.registered.get(part, "") for replica in table.holders(part)]
        if all(paths) and not (part.level or part.mutation):
            times[part] = min(table.snapshot.nodes[path].stat.ctime / 1000 for path in paths)
    return times


def rows_in(files: Iterable[tuple[str, bytes]]) -> list[int]:
    """Return the rows of a placeholder."""
    return list(read_part(PartFiles(tuple(files)), ArrowCodec()).column(COLUMN.name).to_pylist())


def _span(part: PartName) -> BlockRange:
    return BlockRange(part.partition_id, part.min_block, part.max_block)


def _cut(spans: set[BlockRange]) -> list[BlockRange]:
    """Return the sorted, disjoint ranges of which the spans consist."""
    changes: dict[tuple[str, int], int] = defaultdict(int)
    for partition, first, last in spans:
        changes[partition, first] += 1
        changes[partition, last + 1] -= 1
    ranges, depth = [], 0
    for start, end in pairwise(sorted(changes)):
        depth += changes[start]
        if depth:
            ranges.append(BlockRange(*start, end[1] - 1))
    return ranges
