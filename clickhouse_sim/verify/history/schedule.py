"""The faults and lag of one run, and how long a fault that persists outlasts the program's attempts."""

from __future__ import annotations

import re
import time
from dataclasses import dataclass, field

from clickhouse_sim.faults.catalog import Effect, Fault, Kind, fault_with_signal
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.options.errors import BadOptions
from replica.api.errors import BadArguments

MOST_MUTATED_PARTS = 8  # max_replicated_mutations_in_queue; each takes a run
MOST_FILE_CHANGES = 16  # after one write, of files whose names differ only in numbers; each takes a run
# A long fault outlasts the limits that programs usually have: a timeout of 30 s, or retries after 1, 2, … 16 s.
_LONG_ATTEMPTS, _LONG_OUTAGE_SECONDS, _LONG_DELAY_SECONDS = 100, 60.0, 35.0
_VARYING_BYTES, _VARYING_SHARE = 2, 0.1  # of one request in two runs, as by the digits of an id or a time
_DEFAULTS = Options(())

Place = tuple[int, int]
"""The number of a statement in the run without faults, and that of one of its inserts or 0."""

_ENTRY = re.compile(
    r"(?P<fault>[^@]+)"
    r"(?:@(?:(?P<recovery>recovery)|(?:start(?=\+[A-Za-z])|(?P<noun>insert|statement):(?P<number>[1-9][0-9]{0,8}))"
    r"(?:\+(?:(?P<skip>[0-9]{1,4})|(?P<turn>[A-Za-z]{1,20}(?:\.[0-9]{1,4})?)))?))?"
)


@dataclass(frozen=True, slots=True)
class FileChange:
    """The program wrote to, replaced or removed a file. It is the `occurrence`-th of its `kind` since a write.

    With `begins_rewrite`, it created or first changed a file that it then wrote and closed. That empties most files.
    """

    name: str
    kind: int
    occurrence: int
    begins_rewrite: bool = False


@dataclass(frozen=True, slots=True)
class Turn:
    """A request to another service. See `traffic.py`.

    Another run finds it as the `occurrence`-th request that it `resembles`, so that a health check or a heartbeat
    does not displace it.
    """

    service: str
    after: int  # the number of the latest statement, or 0
    number: int  # from 1; 0 stands for the moment before that statement's response
    word: str = ""  # only for its name
    occurrence: int = 1
    size: int = 0  # in bytes; if 0, it resembles any request
    endpoint: str = ""  # the method and path of a request of HTTP

    def resembles(self, size: int, endpoint: str) -> bool:
        if self.endpoint or endpoint:
            return self.endpoint == endpoint or not self.size
        return not self.size or abs(size - self.size) <= _VARYING_BYTES + _VARYING_SHARE * self.size


@dataclass(frozen=True, slots=True)
class Injection:
    """A fault at an insert or a statement, by their numbers in the run without faults. Lag has neither.

    The first fault of a run fires at the insert `position`, or else at the `occurrence`-th statement of the `shape`,
    so that additional polls do not displace it. `Cursor` finds unique places, and those of later faults. Two
    injections at one place hit a statement and its retry. With `is_by_chance`, the place does not exist in every run.
    """

    fault: Fault
    position: int = 0
    statement: int = 0
    shape: str = ""
    occurrence: int = 0
    kind: Kind = Kind.INSERT
    skip: int = 0  # how often the insert passes the fault's point first, or the number of earlier changes or turns
    change: FileChange | None = None  # the one after which the program is killed
    turn: Turn | None = None  # the one at which the fault fires; statement 1 also has those before it
    turn_name: str = ""  # such as XACK, XACK.2 or request; unlike `skip`, it does not depend on other turns
    seconds: float = 0.0  # from the response to SIGTERM
    table: str = ""  # that of the insert, or the live one; a shape omits names with digits
    is_by_chance: bool = False
    is_recovery: bool = False  # it fires after another fault, at the first statement that only this run has

    def __str__(self) -> str:
        name = self.fault.full_name
        if self.is_recovery:
            return f"{name}@recovery"
        place = f"@insert:{self.position}" if self.position else f"@statement:{self.statement}"
        if self.turn_name:
            is_after_statement = self.turn.after if self.turn else self.statement or self.position
            return f"{name}{place if is_after_statement else '@start'}+{self.turn_name}"
        place += f"+{self.skip}" if self.skip else ""
        return name + place if self.statement or self.position else name

    @property
    def place(self) -> Place:
        return self.statement, self.position

    @property
    def is_lag(self) -> bool:
        return self.fault.effect is Effect.LAG


Schedule = tuple[Injection, ...]


def parse_schedule(text: str) -> Schedule:
    """Return the injections with only the numbers that the text gives. Raises BadOptions."""
    schedule = tuple(_parse_entry(entry.strip()) for entry in text.split(","))
    others = [cell for cell in schedule if cell.fault.adds_client]
    if others[1:] or any(not cell.statement for cell in others):
        raise BadOptions("--schedule takes one live-insert or second-copy, at a statement: live-insert@statement:2")
    return schedule


def _parse_entry(entry: str) -> Injection:
    """Parse one FAULT@PLACE of `--schedule`. Raises BadOptions."""
    found = _ENTRY.fullmatch(entry)
    try:
        fault = fault_with_signal(found["fault"]) if found else None
    except BadArguments as error:
        raise BadOptions(f"--schedule: {error.message}") from None
    # Lag has no place, and every other fault needs one.
    if not (found and fault) or ("@" in entry) == (fault.effect is Effect.LAG):
        raise BadOptions(f"--schedule: {entry!r} is not FAULT@insert:N, FAULT@statement:N, FAULT@recovery or lag")
    if found["turn"] and not fault.hits_source:
        raise BadOptions(f"--schedule: in {entry!r}, the fault does not fire at a request to a service. Omit the +")
    counts_events = fault.hits_source or fault.is_at_commit or fault.effect is Effect.KILL_IN_CHECKPOINT
    if found["skip"] and found["noun"] == "statement" and not counts_events:
        raise BadOptions(f"--schedule: in {entry!r}, only an insert has boundaries to skip. Use FAULT@insert:N+K")
    number = int(found["number"] or 0)
    position, statement = (number, 0) if found["noun"] == "insert" else (0, number)
    skip, turn_name = int(found["skip"] or 0), found["turn"] or ""
    return Injection(fault, position, statement, skip=skip, turn_name=turn_name, is_recovery=bool(found["recovery"]))


def long_outage_attempts(options: Options) -> int:
    return round(_lengthened(options.outage_attempts, _DEFAULTS.outage_attempts, _LONG_ATTEMPTS))


def long_outage_seconds(options: Options) -> float:
    return _lengthened(options.outage_seconds, _DEFAULTS.outage_seconds, _LONG_OUTAGE_SECONDS)


def long_delay(options: Options) -> float:
    return _lengthened(options.delay, _DEFAULTS.delay, _LONG_DELAY_SECONDS)


def delay_of(fault: Fault, options: Options) -> float:
    """Return the seconds for which the fault keeps a client waiting."""
    return long_delay(options) if fault.is_long else options.delay


def _lengthened(given: float, default: float, long: float) -> float:
    """Return a limit of the long faults. It shrinks with the option for the short ones, and is never below that."""
    return max(given, long * min(1.0, given / default))


@dataclass(slots=True)
class Outage:
    """Lasts for `attempts` attempts or `seconds`, whichever ends first."""

    attempts: int
    seconds: float
    failed: int = 0
    started: float = field(default_factory=time.monotonic)

    @classmethod
    def begun_by(cls, fault: Fault, options: Options) -> Outage:
        """Return the outage of a fault that has just failed its first attempt."""
        attempts, seconds = options.outage_attempts, options.outage_seconds
        if fault.is_long:
            attempts, seconds = long_outage_attempts(options), long_outage_seconds(options)
        return cls(attempts, seconds, failed=1)

    def fails_attempt(self) -> bool:
        """Count an attempt, and return True if the outage still lasts."""
        self.failed += 1
        return self.failed <= self.attempts and time.monotonic() - self.started < self.seconds
