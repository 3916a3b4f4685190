"""The one-character marks that identify event kinds in `events.log`."""

from __future__ import annotations

from enum import Enum


class Mark(Enum):
    """The kinds; the value is the character in `events.log`."""

    CRASH = "!"
    RESTART = "^"
    STOP = "."
    PAUSED = "|"
    RESUMED = "/"
    MESSAGE_LOST = "x"
    CUT = "%"
    HEALED = "="
    MUTED = "m"
    SESSION_OPENED = "o"
    SESSION_EXPIRED = "e"
    DISK_FAULT = "d"
    CLOCK_JUMP = "t"
    SLOW = "s"
    BAD_WEATHER = "w"
    SPOILED = "c"
    COORDINATOR_RESTART = "R"
    CONFIGURED = "g"
    IMPATIENT = "i"
    SENT_TWICE = "2"
    ASKED = ">"
    ANSWERED = "<"
    FAILED = "-"
    UNKNOWN = "?"
    LOG_WRITTEN = "+"
    NUMBER_ALLOCATED = "#"
    CONFLICT = "~"
    PULLED = "p"
    STARTED = "("
    ENDED = ")"
    POSTPONED = "z"
    DONE = "*"
    PART_REGISTERED = "P"
    PART_UNREGISTERED = "u"
    LOST = "L"
    CLONED = "C"
    BROKEN = "X"

    @property
    def meaning(self) -> str:
        return _MEANINGS[self]

    @property
    def is_fault(self) -> bool:
        """Whether the world, not the protocol, did it."""
        return self in _FAULTS


_MEANINGS = {
    Mark.CRASH: "a server crashes",
    Mark.RESTART: "a server starts",
    Mark.STOP: "a server stops gracefully",
    Mark.PAUSED: "a server is paused",
    Mark.RESUMED: "a paused server resumes",
    Mark.MESSAGE_LOST: "a message is lost",
    Mark.CUT: "the network between two machines is partitioned",
    Mark.HEALED: "a fault ends",
    Mark.MUTED: "a client's multi requests or their replies are dropped",
    Mark.SESSION_OPENED: "a session begins",
    Mark.SESSION_EXPIRED: "a session ends",
    Mark.DISK_FAULT: "a disk fault begins",
    Mark.CLOCK_JUMP: "a wall clock jumps",
    Mark.SLOW: "a machine becomes slow",
    Mark.BAD_WEATHER: "messages are slow or get lost",
    Mark.SPOILED: "parts are corrupted in transfer to a replica",
    Mark.COORDINATOR_RESTART: "the coordinator restarts",
    Mark.CONFIGURED: "a route or the options of a queue are changed, or old messages deleted",
    Mark.IMPATIENT: "clients retry before they get a response",
    Mark.SENT_TWICE: "clients send their inserts twice",
    Mark.ASKED: "a client sends a request",
    Mark.ANSWERED: "a request succeeds",
    Mark.FAILED: "a request fails",
    Mark.UNKNOWN: "a request's outcome is unknown",
    Mark.LOG_WRITTEN: "an entry is written to the log",
    Mark.NUMBER_ALLOCATED: "a block number is allocated",
    Mark.CONFLICT: "a multi conflicts with an earlier one",
    Mark.PULLED: "an entry is copied into a replica's queue",
    Mark.STARTED: "an attempt to execute an entry begins",
    Mark.ENDED: "an attempt ends",
    Mark.POSTPONED: "an entry is postponed, with the reason",
    Mark.DONE: "an entry leaves a queue",
    Mark.PART_REGISTERED: "a part is registered on a replica",
    Mark.PART_UNREGISTERED: "a part is unregistered",
    Mark.LOST: "a replica is marked as lost",
    Mark.CLONED: "a replica has cloned another one",
    Mark.BROKEN: "an invariant is violated",
}

_FAULTS = frozenset(
    {
        Mark.CRASH,
        Mark.PAUSED,
        Mark.MESSAGE_LOST,
        Mark.CUT,
        Mark.MUTED,
        Mark.SESSION_EXPIRED,
        Mark.DISK_FAULT,
        Mark.CLOCK_JUMP,
        Mark.SLOW,
        Mark.BAD_WEATHER,
        Mark.SPOILED,
        Mark.COORDINATOR_RESTART,
        Mark.IMPATIENT,
        Mark.SENT_TWICE,
    }
)
