"""Every active part of a writable replica is registered at all times, unless its insert's outcome is unknown.

A part activated before its commit could be read and then disappear. ClickHouse accepts that only for a part whose
insert has failed with an unknown status, until the check that is scheduled for it.
"""

from __future__ import annotations

from collections.abc import Mapping

from clickhouse_sim.simulation.properties.broken import INVARIANTS, PropertyBroken
from coordinator.core.tree import Node
from replica.api.errors import TableIsReadOnly, UnknownTable
from replica.protocol.znodes import TableZnodes
from replica.server.service.server import DEFAULT_DATABASE, Server

NAME = INVARIANTS.add("active parts are registered")


def check_shown(name: str, server: Server, table: TableZnodes, nodes: Mapping[str, Node]) -> None:
    """`nodes` are the coordinator's current znodes."""
    try:
        state = server.replicated_table(DEFAULT_DATABASE, "t").state
    except (UnknownTable, TableIsReadOnly):  # not loaded
        return  # not made yet, or not loaded after a start
    if state.is_readonly:
        return
    registered = table.replica(name).parts
    for part in state.store.active_parts():
        if f"{registered}/{part.name}" not in nodes and part.name not in state.parts_to_check.uncertain:
            raise PropertyBroken(NAME, f"part {part.name} is active on {name} but not registered")
