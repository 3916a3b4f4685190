"""A replica's virtual parts equal its current parts plus the results of its queue."""

from __future__ import annotations

from clickhouse_sim.simulation.properties.broken import INVARIANTS, PropertyBroken
from replica.api.errors import LogicalError, TableIsReadOnly, UnknownTable, observing_logical_errors
from replica.protocol.part_set import PartSet
from replica.server.service.server import DEFAULT_DATABASE, Server

NAME = INVARIANTS.add("virtual parts match parts and queue")


def check_queue(name: str, server: Server) -> None:
    """`virtual_parts = current_parts + queue`, and no two active parts overlap."""
    try:
        state = server.replicated_table(DEFAULT_DATABASE, "t").state
    except (UnknownTable, TableIsReadOnly):  # not loaded
        return  # not made yet, or not loaded after a start
    try:
        with observing_logical_errors(None):
            state.queue.check_invariant()
            PartSet(part.name for part in state.store.active_parts())
    except LogicalError as problem:
        raise PropertyBroken(NAME, f"{name}: {problem}") from problem
