"""A block is not stored again while its id is in the local log, whether or not it was acknowledged.

Only a crash between storing a part and logging its id lets a retry store it again.
"""

from __future__ import annotations

from clickhouse_sim.simulation.properties.broken import INVARIANTS, PropertyBroken
from clickhouse_sim.simulation.properties.plain.log_model import Line, LogModel

NAME = INVARIANTS.add("a logged block is deduplicated")


def check_not_known(reference: LogModel, line: Line) -> None:
    """A line is about to be taken."""
    if line.adds and line.block_id in reference.known:
        raise PropertyBroken(
            NAME, f"{line.block_id} was stored in {reference.known[line.block_id]} and again in {line.part}"
        )
