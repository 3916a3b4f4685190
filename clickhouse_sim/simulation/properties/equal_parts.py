"""Replicas that executed the same log have the same parts with the same content."""

from __future__ import annotations

from clickhouse_sim.simulation.properties.broken import INVARIANTS, PropertyBroken
from coordinator.api import Session
from replica.protocol.part_name import PartName
from replica.protocol.part_set import PartSet
from replica.protocol.znodes import TableZnodes

NAME = INVARIANTS.add("replicas have equal parts")


async def check_equal_parts(session: Session, table: TableZnodes) -> None:
    """All replicas have the same maximal parts, and parts of one name have one content wherever they are."""
    contents: dict[str, bytes] = {}
    maximal: dict[str, list[PartName]] = {}
    for replica in await session.children(table.replicas):
        names = await session.children(table.replica(replica).parts)
        maximal[replica] = list(PartSet(map(PartName.parse, names)))
        found = await session.get_many([table.replica(replica).part(name) for name in names])
        for name, answer in zip(names, found, strict=True):
            if answer is not None and contents.setdefault(name, answer[0]) != answer[0]:
                raise PropertyBroken(NAME, f"part {name} on {replica} differs from the copy on another replica")
    (first, parts), *others = maximal.items()
    for replica, other_parts in others:
        if other_parts != parts:
            differing = sorted(set(parts) ^ set(other_parts))
            raise PropertyBroken(
                NAME, f"{first} and {replica} have different parts: {', '.join(map(str, differing[:5]))}"
            )
