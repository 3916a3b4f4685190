"""The one-character marks that identify event kinds in `events.log`, and the details that a timeline adds."""

from __future__ import annotations

from enum import Enum, StrEnum
from typing import NamedTuple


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
    BAD_NETWORK = "w"
    CORRUPTED_TRANSFER = "c"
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
        return self in FAULT_LABELS


class Label(StrEnum):
    """A fault's name, or an effect that several faults share (docs/internals/simulation.md lists those)."""

    CRASH = "crash"
    POWER_LOSS = "power loss"
    PAUSE = "pause"
    LOST_MESSAGE = "lost message"
    PARTITION = "network partition"
    LOST_MULTI_REPLIES = "lost multi replies"
    LOST_MULTI_REQUESTS = "lost multi requests"
    LOST_COMMIT = "lost commit request or reply"
    LOST_REPLY = "one lost reply"
    DELAYED_COMMIT = "delayed commit"
    DELAYED_MULTI = "delayed multi"
    OPERATION_TIMEOUT = "operation timeout"
    EXPIRED_SESSION = "expired session"
    FULL_DISK = "full disk"
    DATABASE_CONNECTION_LOSS = "database connection loss"
    LEDGER_ERRORS = "ledger errors"
    LOST_MACHINE = "lost machine"
    CLOCK_SKEW = "clock skew"
    SLOW_WORKERS = "slow workers"
    LAGGING_FOLLOWER = "lagging follower"
    NETWORK_DELAY = "network delay and loss"
    SLOW_LINK = "slow link"
    CORRUPTION = "corruption in transfer"
    COORDINATOR_RESTART = "coordinator restart"
    EARLY_RETRIES = "early client retries"
    CANCELLED_STATEMENTS = "cancelled statements"
    SENT_TWICE = "inserts sent twice"
    VIOLATION = "violation"


class Detail(NamedTuple):
    """How a timeline labels an event: `label` replaces that of the mark, and `ends_fault` removes it."""

    label: Label | None = None
    ends_fault: bool = False


NO_DETAIL = Detail()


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
    Mark.BAD_NETWORK: "messages are slow or get lost",
    Mark.CORRUPTED_TRANSFER: "parts are corrupted in transfer to a replica",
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

FAULT_LABELS = {
    Mark.CRASH: Label.CRASH,
    Mark.PAUSED: Label.PAUSE,
    Mark.MESSAGE_LOST: Label.LOST_MESSAGE,
    Mark.CUT: Label.PARTITION,
    Mark.MUTED: Label.LOST_MULTI_REQUESTS,
    Mark.SESSION_EXPIRED: Label.EXPIRED_SESSION,
    Mark.DISK_FAULT: Label.FULL_DISK,
    Mark.CLOCK_JUMP: Label.CLOCK_SKEW,
    Mark.SLOW: Label.SLOW_WORKERS,
    Mark.BAD_NETWORK: Label.NETWORK_DELAY,
    Mark.CORRUPTED_TRANSFER: Label.CORRUPTION,
    Mark.COORDINATOR_RESTART: Label.COORDINATOR_RESTART,
    Mark.IMPATIENT: Label.EARLY_RETRIES,
    Mark.SENT_TWICE: Label.SENT_TWICE,
}
"""The label of each kind of fault, unless an event's `Detail` has another."""
