"""Why a queue entry may not run yet."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum, auto


class Wait(StrEnum):
    """What a postponed entry waits for."""

    BACKOFF = auto()
    RUNNING_ENTRY = auto()
    DROP = auto()
    REPLACE = auto()
    ALTER = auto()
    FETCHES_STOPPED = auto()
    FETCH_SLOT = auto()
    FETCH_BANDWIDTH = auto()
    MERGES_STOPPED = auto()
    TTL_MERGES_STOPPED = auto()
    MERGE_SIZE_LIMIT = auto()
    INJECTED_LAG = auto()


@dataclass(frozen=True, slots=True)
class Postponement:
    """`blocker` is the znode name of the entry that must finish first, if the rule finds one.

    `text` is the `postpone_reason` of system.replication_queue. Decisions use only the other fields.
    """

    kind: Wait
    blocker: str | None
    text: str
