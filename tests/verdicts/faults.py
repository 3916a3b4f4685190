"""The reference model's faults: what a client can see of one statement, times what the statement did."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass, replace
from enum import StrEnum

from tests.verdicts.loader import BrokenOff
from tests.verdicts.tables import Settings

OUTAGE_ATTEMPTS, LONG_OUTAGE_ATTEMPTS = 10, 100


class Sees(StrEnum):
    CLOSED = "a closed connection"
    CUT = "half of its result"
    TIMEOUT = "its own timeout"
    ERROR = "error"
    ERROR_UNDER_200 = "status 200 with error"
    PROXY = "a proxy's status"
    SUCCESS = "success"
    DEATH = "its own death"


_PERSISTENT = ((Sees.CLOSED, 0), (Sees.ERROR, 241), (Sees.ERROR, 242), (Sees.ERROR, 252), (Sees.PROXY, 503))


class Effect(StrEnum):
    NONE = "no effect"
    PART = "part of the effect"
    FULL = "the effect"
    MERGED = "the effect and a merge of its source"
    UNCERTAIN = "an uncommitted part that its replica shows"
    FAILED_QUORUM = "a part whose quorum fails"
    AFTER_RETRY = "the effect after its retry"
    AFTER_NEXT = "the effect after the next statement of its form"


@dataclass(frozen=True, slots=True)
class Fault:
    """`code` is an error code or the proxy's status. `attempts` statements fail, all but one without effect.

    With `second_code`, the second of them gets that error. It is the next of the same form or, with
    `at_any_insert`, the next insert.
    """

    sees: Sees
    effect: Effect
    code: int = 0
    attempts: int = 1
    second_code: int = 0
    at_any_insert: bool = False

    def __str__(self) -> str:
        seen = f"{self.sees} {self.code}" if self.code else self.sees
        text = f"{seen} and {self.effect}"
        if self.second_code:
            return f"{text}, then error {self.second_code}"
        return f"{text}, {self.attempts} times" if self.attempts > 1 else text


@dataclass(frozen=True, slots=True)
class Statement:
    sql: str
    settings: Settings
    timeout: float | None

    @property
    def is_insert(self) -> bool:
        return self.sql.startswith("INSERT")

    @property
    def is_write(self) -> bool:
        return not self.sql.startswith(("SELECT", "SYSTEM"))

    @property
    def form(self) -> str:
        return self.sql.partition(" VALUES ")[0]

    @property
    def rows(self) -> set[str]:
        return set(re.findall(r"\(.*?\)", self.sql.partition(" VALUES ")[2]))


def faults_of(statement: Statement, is_partitioned: bool, can_be_killed: bool) -> Iterator[Fault]:
    """Yield every single fault of a correct statement."""
    on_cluster = "ON CLUSTER" in statement.sql
    is_asynchronous = " VALUES " in statement.sql and statement.settings.get("async_insert") != "0"
    unfinished = [Effect.NONE, Effect.PART] if statement.is_insert and is_partitioned else [Effect.NONE]
    anywhere = [*unfinished, Effect.FULL]
    later = [Effect.AFTER_RETRY, Effect.AFTER_NEXT] if statement.is_write and not on_cluster else []
    in_commit = [Effect.UNCERTAIN] if statement.is_insert else []
    has_quorum = "insert_quorum" in statement.settings
    at_timeout = anywhere + in_commit
    if on_cluster:
        at_timeout.append(Effect.PART)
    if is_asynchronous:
        at_timeout += later
    # An insert reports a commit with an unknown result as 319; other writes do not.
    at_keeper_error = unfinished if statement.is_insert else anywhere

    seen = {
        (Sees.CLOSED, 0): anywhere + later + ([Effect.FAILED_QUORUM] if has_quorum else []),
        (Sees.CUT, 0): [Effect.FULL] if statement.sql.startswith("SELECT") else [],
        (Sees.PROXY, 502): anywhere,
        (Sees.PROXY, 503): anywhere,
        (Sees.PROXY, 504): anywhere + later,
        (Sees.TIMEOUT, 0): anywhere + later if statement.timeout is not None else [],
        (Sees.DEATH, 0): [Effect.NONE, Effect.FULL] if can_be_killed else [],
        # The replica dies with the rows in its queue, or their flush fails.
        (Sees.SUCCESS, 0): [Effect.NONE] if statement.settings.get("wait_for_async_insert") == "0" else [],
    }
    at_admission = {
        60: [Effect.NONE] if statement.is_insert else [],  # UNKNOWN_TABLE, on a replica that is being added
        202: [Effect.NONE],  # TOO_MANY_SIMULTANEOUS_QUERIES
        252: [Effect.NONE] if statement.is_insert else [],  # TOO_MANY_PARTS
        244: [Effect.NONE] if has_quorum else [],  # UNEXPECTED_ZOOKEEPER_ERROR
        285: [Effect.NONE] if has_quorum else [],  # TOO_FEW_LIVE_REPLICAS
        473: [Effect.NONE],  # DEADLOCK_AVOIDED
    }
    while_running = {
        159: at_timeout,  # TIMEOUT_EXCEEDED
        241: unfinished,  # MEMORY_LIMIT_EXCEEDED
        242: unfinished if statement.is_write else [],  # TABLE_IS_READ_ONLY
        243: unfinished if statement.is_insert else [],  # NOT_ENOUGH_SPACE
        319: anywhere + in_commit if statement.is_insert else [],  # UNKNOWN_STATUS_OF_INSERT
        394: anywhere + in_commit,  # QUERY_WAS_CANCELLED
        999: at_keeper_error if statement.is_write else [],  # KEEPER_EXCEPTION
    }
    seen |= {(Sees.ERROR, code): effects for code, effects in (at_admission | while_running).items()}
    if "send_progress_in_http_headers" in statement.settings:
        seen |= {(Sees.ERROR_UNDER_200, code): effects for code, effects in while_running.items()}

    for (sees, code), effects in seen.items():
        for effect in effects:
            fault = Fault(sees, effect, code)
            yield fault
            is_lost_response = effect is Effect.FULL and sees is Sees.CLOSED
            if is_lost_response or (effect is Effect.NONE and (sees, code) in _PERSISTENT):
                yield replace(fault, attempts=OUTAGE_ATTEMPTS)
            if statement.is_write and sees is Sees.ERROR and effect is Effect.NONE:
                yield Fault(Sees.CLOSED, Effect.FULL, attempts=2, second_code=code)
                if statement.is_insert and " SELECT " in statement.sql:
                    yield Fault(Sees.CLOSED, Effect.FULL, attempts=2, second_code=code, at_any_insert=True)
    if statement.is_insert:
        yield Fault(Sees.CLOSED, Effect.NONE, attempts=LONG_OUTAGE_ATTEMPTS)
        yield Fault(Sees.ERROR, Effect.NONE, 252, LONG_OUTAGE_ATTEMPTS)
    if statement.is_insert and " SELECT " in statement.sql:
        yield Fault(Sees.CLOSED, Effect.MERGED)


def response_to(fault: Fault, result: str) -> tuple[int, str]:
    """Return the status and the body, or raise what a socket raises. Statuses follow exceptionCodeToHTTPStatus."""
    error = f"Code: {fault.code}. DB::Exception: Injected."
    match fault.sees:
        case Sees.CLOSED:
            raise ConnectionResetError
        case Sees.CUT:
            lines = result.splitlines(keepends=True)
            raise BrokenOff("".join(lines[: (len(lines) + 1) // 2]))
        case Sees.TIMEOUT:
            raise TimeoutError
        case Sees.DEATH:
            raise Killed
        case Sees.ERROR:
            return {60: 404, 159: 408}.get(fault.code, 500), error
        case Sees.ERROR_UNDER_200:
            return 200, error
        case Sees.PROXY:
            return fault.code, "<html>The upstream server failed.</html>"
        case Sees.SUCCESS:
            return 200, ""


class Killed(BaseException):
    """Unwinds the program, which has no handler for it."""
