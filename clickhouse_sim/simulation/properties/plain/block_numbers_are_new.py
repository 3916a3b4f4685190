"""A block number is greater than all that the parts on the disk and in the log had when a life began, or got in it.

A part of an older name could cover rows that it does not have, and an id of the log would stand for other rows.
"""

from __future__ import annotations

from clickhouse_sim.simulation.properties.broken import PropertyBroken
from clickhouse_sim.simulation.properties.plain.log_book import LogBook
from clickhouse_sim.simulation.properties.plain.parts_book import PartsBook
from replica.protocol.part_name import PartName

NAME = "a block number of a plain table is new"


class BlockNumbersAreNew:
    """`begin_life` at every start; `came` for what an insert or ATTACH brings."""

    def __init__(self) -> None:
        self._highest = 0

    def begin_life(self, parts: PartsBook, log: LogBook) -> None:
        names = [*parts.on_disk, *map(PartName.parse, log.known.values())]
        self._highest = max((name.max_block for name in names), default=0)

    def came(self, name: PartName) -> None:
        if name.min_block <= self._highest:
            raise PropertyBroken(NAME, f"{name} came after block number {self._highest}")
        self._highest = name.max_block
