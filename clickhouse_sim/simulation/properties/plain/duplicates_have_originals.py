"""A duplicate response names the part that was logged with the id, and the id was inside the window.

Otherwise the client would stop retrying although its rows are not stored.
"""

from __future__ import annotations

from clickhouse_sim.simulation.properties.broken import INVARIANTS, PropertyBroken
from clickhouse_sim.simulation.properties.plain.log_model import LogModel
from replica.api.commands import InsertStatus, PartOutcome

NAME = INVARIANTS.add("a local duplicate has an original")

# A client waits no longer than this; the id may leave the window while the answer is on its way.
_LONGEST_ANSWER_SECONDS = 60


def originals(part: PartOutcome) -> dict[str, str]:
    """Return the parts reported to a client, by their ids. Equal inserts of a batch share one."""
    if part.status is InsertStatus.DUPLICATE and not part.known_ids:
        return dict.fromkeys(part.block_id.split(","), part.duplicate_of)
    return dict(part.known_ids)


def check_originals(reference: LogModel, part: PartOutcome, now: float) -> None:
    """Check the outcome of one part of a block."""
    for block_id, original in originals(part).items():
        if (block_id, original) not in reference.came:
            raise PropertyBroken(
                NAME, f"{block_id} was reported as a duplicate of {original!r}, but the log has no such record"
            )
        left = reference.left.get((block_id, original))
        if left is not None and left < now - _LONGEST_ANSWER_SECONDS:
            raise PropertyBroken(
                NAME, f"{block_id} was reported as a duplicate {now - left:.0f} s after its eviction"
            )
