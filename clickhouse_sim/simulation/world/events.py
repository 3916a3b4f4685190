"""The events of a run. `events.log`, a scenario's transcript, a story and a lesson all read this one stream."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum
from typing import NamedTuple


class Kind(Enum):
    """What happens.

    `mark` is its character in `events.log` and in transcripts, which related kinds share. `does` are its words in a
    scenario's `note when r1 commits: …`. Only a fault has a `label`: its name, or an effect that faults share.
    """

    def __init__(self, mark: str, does: str, label: str = "") -> None:
        self.mark = mark
        self.does = does
        self.label = label

    # Clients
    SENDS = ">", "sends a request"
    IS_ANSWERED = "<", "is answered"
    IS_REJECTED = "-", "gets an error"
    GETS_NO_OUTCOME = "?", "does not learn the outcome"

    # Writes to the coordinator
    ASKS_FOR_NUMBER = "#", "asks for a block number"
    GETS_NUMBER = "#", "gets a block number"
    RELEASES_NUMBER = "#", "releases a block number"
    SENDS_ENTRY = ">", "sends a log entry"
    COMMITS = "+", "commits"
    APPENDS = "+", "appends to the log"
    FINDS_DUPLICATE = "~", "finds a duplicate"
    IS_REFUSED = "~", "is refused"
    LOSES_MESSAGE = "x", "loses a message"
    COPIES = "p", "copies the log"
    QUEUES = "p", "adds to its queue"
    FINISHES = "*", "finishes an entry"
    REGISTERS = "P", "registers a part"
    UNREGISTERS = "u", "unregisters a part"
    EVICTS = "u", "removes a block id"
    IS_LOST = "L", "is marked as lost"
    CLONES = "C", "has cloned a replica"
    OPENS_SESSION = "o", "opens a session"
    LOSES_SESSION = "e", "loses its session", "expired session"

    # Servers
    STARTS = "^", "starts"
    STOPS = ".", "stops"
    RESUMES = "/", "resumes"
    BECOMES_READONLY = "r", "becomes read-only"
    BECOMES_WRITABLE = "r", "becomes writable"
    STARTS_ENTRY = "(", "starts an entry"
    FETCHES = "(", "fetches"
    MERGES = "(", "merges"
    FAILS = ")", "fails an entry"
    ENDS_ATTEMPT = ")", "ends an attempt"
    WAITS = "z", "postpones an entry"
    CONFIGURES = "g", "changes a configuration"
    OTHER = ":", "does something else"

    # The checker
    LOSES_ROWS = "X", "finds lost rows"
    DUPLICATES_ROWS = "X", "finds duplicated rows"
    VIOLATION = "X", "finds a violation", "violation"

    # Injected faults
    CRASH = "!", "", "crash"
    POWER_LOSS = "!", "", "power loss"
    PAUSE = "|", "", "pause"
    LOST_MESSAGE = "x", "", "lost message"
    PARTITION = "%", "", "network partition"
    LOST_MULTI_REPLIES = "m", "", "lost multi replies"
    LOST_MULTI_REQUESTS = "m", "", "lost multi requests"
    LOST_COMMIT = "m", "", "lost commit request or reply"
    LOST_REPLY = "m", "", "one lost reply"
    DELAYED_COMMIT = "m", "", "delayed commit"
    DELAYED_MULTI = "m", "", "delayed multi"
    OPERATION_TIMEOUT = "m", "", "operation timeout"
    FULL_DISK = "d", "", "full disk"
    DATABASE_CONNECTION_LOSS = "d", "", "database connection loss"
    LEDGER_ERRORS = "d", "", "ledger errors"
    LOST_MACHINE = "d", "", "lost machine"
    CLOCK_SKEW = "t", "", "clock skew"
    SLOW_WORKERS = "s", "", "slow workers"
    LAGGING_FOLLOWER = "s", "", "lagging follower"
    NETWORK_DELAY = "w", "", "network delay and loss"
    SLOW_LINK = "w", "", "slow link"
    CORRUPTION = "c", "", "corruption in transfer"
    COORDINATOR_RESTART = "R", "", "coordinator restart"
    EARLY_RETRIES = "i", "", "early client retries"
    CANCELLED_STATEMENTS = "i", "", "cancelled statements"
    SENT_TWICE = "2", "", "inserts sent twice"
    HEALS = "=", "ends a fault"


class QueueEntry(NamedTuple):
    path: str
    type: str
    part: str


@dataclass(slots=True, eq=False)
class Event:
    """One thing that happens at `who`, with its sentence.

    The events that a learner cares about are steps. Others, such as a lost heartbeat or a retry that fails as before,
    have `is_step` off. Saved scenarios count steps (`until step 7:`), so an event must never change sides.

    `parts` are those that it is about, and `sources` those that it replaces or removes. `operation` is the number of
    the client's request that it begins or ends. The recorder fills in the virtual `seconds`, and the number of the
    `step` that has the event or precedes it, which is -1 before the first one.
    """

    kind: Kind
    who: str
    text: str
    is_step: bool = True
    parts: tuple[str, ...] = ()
    sources: tuple[str, ...] = ()
    entries: tuple[QueueEntry, ...] = ()
    operation: int | None = None
    seconds: float = 0.0
    step: int = 0

    @property
    def full_text(self) -> str:
        """The sentence, and the names that it leaves out."""
        names = (*(entry.path.rpartition("/")[2] for entry in self.entries), *self.parts, *self.sources)
        omitted = ", ".join(name for name in names if name not in self.text)
        return f"{self.text} [{omitted}]" if omitted else self.text

    def __str__(self) -> str:
        text = self.full_text.replace("\n", "\\n")  # an error may quote a znode
        return f"{self.seconds:12.6f}  {self.kind.mark}  {self.who:<12}  {text}"
