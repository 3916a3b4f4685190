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
    DELAY_DDL = auto()
    LAG = auto()
    FAIL_SHARD = auto()
    RESEND = auto()
    LOSE_POWER = auto()


@dataclass(frozen=True, slots=True)
class Fault:
    """`point` is where it fires in an insert.

    With `in_statements`, `chsim verify` also fires it before (INSERT_RECEIVED) or after other statements. With
    `lasts`, it recurs for the length of an outage. With `is_advisory`, a program need not finish under it.
    """

    name: str
    point: Point | None
    effect: Effect
    description: str
    in_statements: bool = False
    lasts: bool = False
    is_advisory: bool = False

    @property
    def needs_verify(self) -> bool:
        return self.lasts or self.point is None or self.effect in (Effect.KILL_PROGRAM, Effect.LOSE_POWER)

    @property
    def is_default(self) -> bool:
        """Few pipelines survive the others, so `chsim verify` runs them only on request."""
        return self.effect not in (Effect.EVICT_IDS, Effect.LOSE_DISK, Effect.LOSE_POWER, Effect.KILL_PROGRAM)

    @property
    def needs_shards(self) -> bool:
        return self.point in (Point.BETWEEN_SHARDS, Point.BEFORE_DISTRIBUTED_SEND, Point.AFTER_DISTRIBUTED_SEND)

    @property
    def needs_replication(self) -> bool:
        return self.effect in (Effect.LOSE_SESSION, Effect.READ_ONLY, Effect.EVICT_IDS)


def _kill(point: Point, when: str) -> Fault:
    return Fault(f"kill-{point}", point, Effect.KILL_REPLICA, f"The replica is killed {when}")


FAULTS = {
    fault.name: fault
    for fault in (
        Fault("lag", None, Effect.LAG, "Replication and mutations stand still until awaited", is_advisory=True),
        Fault(
            "lost-request",
            Point.INSERT_RECEIVED,
            Effect.DROP_CONNECTION,
            "The connection closes before the statement",
            in_statements=True,
        ),
        Fault(
            "lost-response",
            Point.BEFORE_RESPONSE,
            Effect.DROP_CONNECTION,
            "The connection closes after the statement",
            in_statements=True,
        ),
        _kill(Point.BEFORE_ASYNC_FLUSH, "with the rows in its asynchronous insert queue"),
        _kill(Point.BEFORE_COMMIT, "before the first commit"),
        _kill(Point.AFTER_COMMIT, "after the first commit"),
        _kill(Point.BETWEEN_PARTITIONS, "after committing one of several partitions"),
        _kill(Point.BETWEEN_TABLE_AND_VIEW, "before the rows reach a materialized view"),
        Fault("shard-failure", Point.BETWEEN_SHARDS, Effect.FAIL_SHARD, "One shard fails, and another gets its rows"),
        _kill(Point.BEFORE_DISTRIBUTED_SEND, "with acknowledged rows in its send queue"),
        _kill(Point.AFTER_DISTRIBUTED_SEND, "after sending a queued block, which it then sends again"),
        Fault(
            "resent-block", Point.AFTER_DISTRIBUTED_SEND, Effect.RESEND, "A queued block is sent to its shard twice"
        ),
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
            "kill-after-statement",
            Point.BEFORE_RESPONSE,
            Effect.KILL_REPLICA,
            "The replica is killed after executing the statement",
            in_statements=True,
            is_advisory=True,
        ),
        Fault(
            "partial-on-cluster",
            None,
            Effect.DELAY_DDL,
            "ON CLUSTER times out, and the other servers execute it later",
            in_statements=True,
            is_advisory=True,
        ),
        Fault(
            "outage",
            Point.INSERT_RECEIVED,
            Effect.DROP_CONNECTION,
            "The connection closes before each statement, for several attempts",
            in_statements=True,
            lasts=True,
            is_advisory=True,
        ),
        Fault(
            "read-only-outage",
            Point.BEFORE_WRITE,
            Effect.READ_ONLY,
            "Inserts into the table fail with TABLE_IS_READ_ONLY, for several attempts",
            lasts=True,
            is_advisory=True,
        ),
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
            "power-loss-before-distributed-send",
            Point.BEFORE_DISTRIBUTED_SEND,
            Effect.LOSE_POWER,
            "The replica is killed, and loses the queued blocks that it has not synced",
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
        Fault(
            "kill-program-after-statement",
            Point.BEFORE_RESPONSE,
            Effect.KILL_PROGRAM,
            "The program is killed before the response to any statement, and restarted",
            in_statements=True,
        ),
    )
}


def fault_named(name: str) -> Fault:
    """Raises BadArguments."""
    if name not in FAULTS:
        raise BadArguments(f"Unknown fault {name!r}.{did_you_mean(name, FAULTS)} The faults are {', '.join(FAULTS)}")
    return FAULTS[name]
