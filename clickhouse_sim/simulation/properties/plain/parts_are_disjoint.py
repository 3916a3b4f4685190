"""Parts on disk are nested or disjoint, and a merged part has the rows of its sources.

Otherwise reads would duplicate or miss rows.
"""

from __future__ import annotations

from clickhouse_sim.simulation.properties.broken import INVARIANTS, PropertyBroken
from clickhouse_sim.simulation.properties.plain.parts_model import PartsModel, keys_of
from replica.protocol.part_name import PartName

NAME = INVARIANTS.add("local parts are nested or disjoint")


def check_new_part(reference: PartsModel, name: PartName) -> None:
    """A part is about to come."""
    if overlapping := [each for each in reference.on_disk if each.intersects(name) or each == name]:
        raise PropertyBroken(NAME, f"new part {name} overlaps {overlapping[0]}")


def check_rows(reference: PartsModel) -> None:
    """Each part has exactly the rows that were inserted under its name, or under those of its sources."""
    for name, keys in reference.on_disk.items():
        expected = keys_of(reference.copies_in(name))
        if keys != expected:
            raise PropertyBroken(NAME, f"{name} has keys {keys}, but its source parts have {expected}")


def check_shown(shown: list[PartName]) -> None:
    """Check the parts that are active in a server's memory. This holds at any moment."""
    if any(not one.is_disjoint(other) for one in shown for other in shown if one is not other):
        raise PropertyBroken(NAME, f"active parts overlap: {', '.join(map(str, shown))}")
