"""SYSTEM SYNC REPLICA covers every log entry that was committed before it was sent, even on a lagging follower."""

from __future__ import annotations

from clickhouse_sim.simulation.model.standard_table import TABLE
from clickhouse_sim.simulation.properties.broken import INVARIANTS, PropertyBroken
from coordinator.core.tree import Tree

NAME = INVARIANTS.add("SYNC REPLICA covers all earlier log entries")


def log_end(tree: Tree) -> int:
    """Return the number of the next log entry."""
    return tree.nodes()[TABLE.log].creates


def check_synced(tree: Tree, replica: str, end: int) -> None:
    """Check a replica whose SYNC REPLICA has succeeded; `end` is `log_end` from before the statement."""
    pointer = int(tree.nodes()[TABLE.replica(replica).log_pointer].data or b"0")
    if pointer < end:
        raise PropertyBroken(NAME, f"{replica} reported success with its log pointer at {pointer} of {end}")
