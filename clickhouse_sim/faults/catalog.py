"""The faults by name: where each fires and what it does."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, auto

from replica.api.errors import BadArguments
from replica.api.fault_points import Point
from replica.protocol.quoting import did_you_mean


class Effect(Enum):
    DROP_CONNECTION = auto()
    KILL_REPLICA = auto()
    LOSE_SESSION = auto()
    READ_ONLY = auto()
    TOO_MANY_PARTS = auto()
    QUORUM_TIMEOUT = auto()
    DELAY = auto()
    EVICT_IDS = auto()
    LOSE_DISK = auto()
    KILL_PROGRAM = auto()


@dataclass(frozen=True, slots=True)
class Fault:
    name: str
    point: Point
    effect: Effect
    description: str

    @property
    def is_default(self) -> bool:
        """Few pipelines survive the others, so `chsim verify` runs them only on request."""
        return self.effect not in (Effect.EVICT_IDS, Effect.LOSE_DISK, Effect.KILL_PROGRAM)

    @property
    def needs_replication(self) -> bool:
        return self.effect in (Effect.LOSE_SESSION, Effect.READ_ONLY, Effect.EVICT_IDS)


def _kill(point: Point, when: str) -> Fault:
    return Fault(f"kill-{point}", point, Effect.KILL_REPLICA, f"The replica is killed {when}")


FAULTS = {
    fault.name: fault
    for fault in (
        Fault(
            "lost-request", Point.INSERT_RECEIVED, Effect.DROP_CONNECTION, "The connection closes before the insert"
        ),
        Fault(
            "lost-response", Point.BEFORE_RESPONSE, Effect.DROP_CONNECTION, "The connection closes after the insert"
        ),
        _kill(Point.BEFORE_ASYNC_FLUSH, "with the rows in its asynchronous insert queue"),
        _kill(Point.BEFORE_COMMIT, "before the first commit"),
        _kill(Point.AFTER_COMMIT, "after the first commit"),
        _kill(Point.BETWEEN_PARTITIONS, "after committing one of several partitions"),
        _kill(Point.BETWEEN_TABLE_AND_VIEW, "before the rows reach a materialized view"),
        Fault(
            "session-lost-before-commit",
            Point.BEFORE_COMMIT,
            Effect.LOSE_SESSION,
            "UNKNOWN_STATUS_OF_INSERT, and the commit was not applied",
        ),
        Fault(
            "session-lost-after-commit",
            Point.AFTER_COMMIT,
            Effect.LOSE_SESSION,
            "UNKNOWN_STATUS_OF_INSERT, and the commit was applied",
        ),
        Fault("read-only", Point.BEFORE_WRITE, Effect.READ_ONLY, "The insert fails with TABLE_IS_READ_ONLY"),
        Fault("too-many-parts", Point.BEFORE_WRITE, Effect.TOO_MANY_PARTS, "The insert fails with TOO_MANY_PARTS"),
        Fault("quorum-timeout", Point.BEFORE_QUORUM, Effect.QUORUM_TIMEOUT, "The wait for the quorum times out"),
        Fault("slow-response", Point.BEFORE_RESPONSE, Effect.DELAY, "The response is delayed after the insert"),
        Fault(
            "late-retry",
            Point.BEFORE_RESPONSE,
            Effect.EVICT_IDS,
            "The response is lost, and the ids leave the deduplication window",
        ),
        Fault(
            "lost-disk",
            Point.BEFORE_RESPONSE,
            Effect.LOSE_DISK,
            "The replica responds, then loses its parts before others fetch them",
        ),
        Fault(
            "kill-program-before-insert",
            Point.INSERT_RECEIVED,
            Effect.KILL_PROGRAM,
            "The program is killed before the insert, and restarted",
        ),
        Fault(
            "kill-program-after-insert",
            Point.BEFORE_RESPONSE,
            Effect.KILL_PROGRAM,
            "The program is killed before it gets the response, and restarted",
        ),
    )
}


def fault_named(name: str) -> Fault:
    """Raises BadArguments."""
    if name not in FAULTS:
        raise BadArguments(f"Unknown fault {name!r}.{did_you_mean(name, FAULTS)} The faults are {', '.join(FAULTS)}")
    return FAULTS[name]
