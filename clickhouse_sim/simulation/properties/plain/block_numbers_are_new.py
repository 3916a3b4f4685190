"""A new block number exceeds all numbers found on disk or in the log at startup, and all allocated since.

With a reused name, a part could cover rows that it does not contain, and a logged id would refer to the wrong rows.
"""

from __future__ import annotations

from clickhouse_sim.simulation.properties.broken import INVARIANTS, PropertyBroken
from clickhouse_sim.simulation.properties.plain.log_model import LogModel
from clickhouse_sim.simulation.properties.plain.parts_model import PartsModel
from replica.protocol.part_name import PartName

NAME = INVARIANTS.add("local block numbers are never reused")


class BlockNumbersAreNew:
    """Call `begin_life` at every start, and `came` for each part that an insert or ATTACH adds."""

    def __init__(self) -> None:
        self._highest = 0

    def begin_life(self, parts: PartsModel, log: LogModel) -> None:
        names = [*parts.on_disk, *map(PartName.parse, log.known.values())]
        self._highest = max((name.max_block for name in names), default=0)

    def came(self, name: PartName) -> None:
        if name.min_block <= self._highest:
            raise PropertyBroken(NAME, f"{name} was created after block number {self._highest} was used")
        self._highest = name.max_block
