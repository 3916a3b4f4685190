"""Parts on disk are nested or disjoint, and a merged part has the rows of its sources.

Otherwise reads would duplicate or miss rows.
"""

from __future__ import annotations

from clickhouse_sim.simulation.properties.broken import INVARIANTS, PropertyBroken
from clickhouse_sim.simulation.properties.plain.parts_book import PartsBook, keys_of
from replica.protocol.part_name import PartName

NAME = INVARIANTS.add("a plain table's parts are disjoint", "local parts are nested or disjoint")


def check_new_part(book: PartsBook, name: PartName) -> None:
    """A part is about to come."""
    if overlapping := [each for each in book.on_disk if each.intersects(name) or each == name]:
        raise PropertyBroken(NAME, f"new part {name} overlaps {overlapping[0]}")


def check_rows(book: PartsBook) -> None:
    """Each part has the rows that came in by its name, or by those of what it was made from, and no others."""
    for name, keys in book.on_disk.items():
        expected = keys_of(book.copies_in(name))
        if keys != expected:
            raise PropertyBroken(NAME, f"{name} has keys {keys}, but its source parts have {expected}")


def check_shown(shown: list[PartName]) -> None:
    """What counts in a server's memory, at any moment."""
    if any(not one.is_disjoint(other) for one in shown for other in shown if one is not other):
        raise PropertyBroken(NAME, f"active parts overlap: {', '.join(map(str, shown))}")
