"""An id is logged after its part is stored, and removed after its part is dropped.

An id without rows would reject a block that is not stored. An id removed early would admit a duplicate.
"""

from __future__ import annotations

from collections.abc import Callable

from clickhouse_sim.simulation.properties.broken import INVARIANTS, PropertyBroken
from clickhouse_sim.simulation.properties.plain.log_model import Line
from clickhouse_sim.simulation.properties.plain.parts_model import Keys, PartsModel

NAME = INVARIANTS.add("deduplication log records match parts")


def check_line(parts: PartsModel, line: Line, keys_of_id: Callable[[str], Keys]) -> None:
    """A line has just been written."""
    copies = parts.named(line.part)
    if line.adds:
        keys = set(keys_of_id(line.block_id))
        if not any(keys <= set(copy.keys) for copy in copies):
            raise PropertyBroken(NAME, f"{line.block_id} was logged for {line.part}, which does not have its rows")
    elif any(parts.is_there(copy) for copy in copies):
        raise PropertyBroken(NAME, f"{line.block_id} was removed from the log while {line.part} still exists")
