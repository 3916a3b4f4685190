"""The names of all invariants, and the exception for a violated one."""

from __future__ import annotations

from clickhouse_sim.simulation.model.names import Names

INVARIANTS = Names()


class PropertyBroken(Exception):
    """An invariant is violated. `property` is its name, and the message is the first evidence."""

    def __init__(self, property: str, evidence: str) -> None:
        super().__init__(evidence)
        self.property = property
