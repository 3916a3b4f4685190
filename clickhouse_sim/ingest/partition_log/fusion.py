"""Collapse equal items in a request or flush. Only the first, the leader, is sent to the database."""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Sequence
from dataclasses import dataclass, replace

from clickhouse_sim.ingest.partition_log.messages import PushStatus, Receipt


@dataclass(frozen=True, slots=True)
class Fused:
    """`leaders` are the positions that are sent; item `i` follows `leaders[leader_of[i]]`."""

    leaders: tuple[int, ...]
    leader_of: tuple[int, ...]

    def shared(self, of_leaders: Sequence[Receipt]) -> list[Receipt]:
        """Expand the leaders' receipts to all items. A follower is a duplicate with its leader's id and offset."""
        return [
            of_leaders[place] if self.leaders[place] == position else _following(of_leaders[place])
            for position, place in enumerate(self.leader_of)
        ]


def fuse(keys: Iterable[Hashable]) -> Fused:
    """Make the first occurrence of each key its leader."""
    place_of: dict[Hashable, int] = {}
    leaders: list[int] = []
    leader_of: list[int] = []
    for position, key in enumerate(keys):
        place = place_of.setdefault(key, len(leaders))
        if place == len(leaders):
            leaders.append(position)
        leader_of.append(place)
    return Fused(tuple(leaders), tuple(leader_of))


def fuse_nothing(count: int) -> Fused:
    """Make every item a leader, for queues without deduplication."""
    every = tuple(range(count))
    return Fused(every, every)


def _following(leader: Receipt) -> Receipt:
    return replace(leader, status=PushStatus.DUPLICATE)
