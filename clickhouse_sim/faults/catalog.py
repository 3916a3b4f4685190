"""The faults by name: where each fires and what it does.

A client can tell only so much apart: what it receives, and whether its statement took no effect, a part of it, all of
it, or takes it later. docs/reference/faults.md has that table.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace
from enum import Enum, Flag, auto

from replica.api import errors
from replica.api.errors import BadArguments, ClickHouseError
from replica.api.fault_points import (
    BadGateway,
    ConnectionDropped,
    ErrorAfterHeaders,
    GatewayTimeout,
    Point,
    ProxyError,
    ServiceUnavailable,
)
from replica.protocol.quoting import did_you_mean


class Effect(Enum):
    FAIL = auto()  # the client gets the fault's `error`
    KILL_REPLICA = auto()
    LOSE_SESSION = auto()
    DELAY = auto()  # the client gets nothing until it leaves, or for some seconds
    EVICT_IDS = auto()
    LOSE_DISK = auto()
    KILL_PROGRAM = auto()
    DELAY_DDL = auto()
    LAG = auto()
    LOSE_POWER = auto()
    STOP_PROGRAM = auto()  # with SIGTERM
    KILL_IN_CHECKPOINT = auto()
    REORDER_RESULT = auto()
    CUT_RESULT = auto()  # to the fault's `rows`
    KILL_AFTER_WAIT = auto()  # the statement hangs and fails first
    MERGE_SOURCE = auto()  # of an INSERT … SELECT, whose response is then lost
    LIVE_INSERT = auto()
    SECOND_COPY = auto()
    # These fire at a request to another service, after the statement.
    LOSE_SOURCE_REPLY = auto()
    LOSE_SOURCE_REQUEST = auto()
    SOURCE_OUTAGE = auto()
    SOURCE_ERROR = auto()  # with the fault's `status`
    CUT_SOURCE_REPLY = auto()
    KILL_BEFORE_SOURCE_REQUEST = auto()


_AT_SOURCE = (
    Effect.LOSE_SOURCE_REPLY,
    Effect.LOSE_SOURCE_REQUEST,
    Effect.SOURCE_OUTAGE,
    Effect.SOURCE_ERROR,
    Effect.CUT_SOURCE_REPLY,
    Effect.KILL_BEFORE_SOURCE_REQUEST,
)
_MIDWAY_POINTS = (Point.BETWEEN_PARTITIONS, Point.BETWEEN_TABLE_AND_VIEW, Point.BETWEEN_COMMITS)
_ENDING_PROGRAM = (
    Effect.KILL_PROGRAM,
    Effect.STOP_PROGRAM,
    Effect.KILL_IN_CHECKPOINT,
    Effect.KILL_AFTER_WAIT,
    Effect.KILL_BEFORE_SOURCE_REQUEST,
)


class Kind(Flag):
    """The kinds of statements. The faults of an INSERT with rows fire at its blocks instead."""

    NONE = 0
    READ = auto()
    SESSION = auto()  # SET and USE
    SYSTEM = auto()  # also KILL
    DDL = auto()  # CREATE, DROP, RENAME and EXCHANGE
    CHANGE = auto()  # ALTER, DELETE, UPDATE, TRUNCATE and OPTIMIZE
    INSERT = auto()
    WRITE = DDL | CHANGE | INSERT
    LONG = READ | SYSTEM | WRITE
    ANY = LONG | SESSION


@dataclass(frozen=True, slots=True)
class Fault:
    """`point` is where it fires in an insert.

    It also fires at the `statements` of these kinds: before them with INSERT_RECEIVED or BEFORE_WRITE, and otherwise
    after them. With `lasts`, it recurs for the length of an outage. With `is_late`, the client gets the `error`, and
    the statement is executed after its retry or, with `waits_for_exit`, after the program has exited. With
    `needs_retry`, a program that exits after it at an insert has given up, unless the user says that it is restarted.
    With `is_long`, an outage or a wait is meant to outlast the program's own limit, so it runs at few places.
    With `needs_quorum`, only an insert with `insert_quorum` can have its error.

    A long outage exists once for each error, under one name. The `signal` tells these apart; see `other_signals`.
    """

    name: str
    point: Point | None
    effect: Effect
    description: str
    statements: Kind = Kind.NONE
    error: type[ClickHouseError] = ConnectionDropped
    lasts: bool = False
    is_long: bool = False
    is_late: bool = False
    waits_for_exit: bool = False
    is_in_result: bool = False  # it fires after the first rows of a read
    needs_retry: bool = False
    needs_quorum: bool = False
    is_default: bool = True
    is_in_rewrite: bool = False  # the kill comes while a file is being written, and not after that
    rows: int = 0
    status: int = 0  # another service answers with it, instead of refusing connections
    pause_share: float = 0.0  # it fires after this share of the program's pause before its next statement
    signal: str = ""
    repeats: Effect | None = None  # what an outage of another service does to each request, without a `status`

    def __hash__(self) -> int:
        return hash(self.name)  # each cell of a plan hashes its fault

    @property
    def full_name(self) -> str:
        """Identifies it for `fault_with_signal`, as in long-outage:proxy-502."""
        return f"{self.name}:{self.signal}" if self.signal else self.name

    @property
    def points(self) -> tuple[Point, ...]:
        """An error leaves a part of an insert between its partitions, and otherwise before its views."""
        if (self.effect, self.point) == (Effect.FAIL, Point.BETWEEN_PARTITIONS):
            return Point.BETWEEN_PARTITIONS, Point.BETWEEN_TABLE_AND_VIEW
        return (self.point,) if self.point else ()

    @property
    def is_before(self) -> bool:
        """True if the statement has had no effect when the fault fires."""
        return self.is_late or self.point in (
            Point.INSERT_RECEIVED,
            Point.BEFORE_ASYNC_FLUSH,
            Point.BEFORE_WRITE,
            Point.BEFORE_COMMIT,
        )

    @property
    def is_at_commit(self) -> bool:
        """True if it also fires within any other statement that passes its point, such as ATTACH PARTITION."""
        return self.point in (Point.BEFORE_COMMIT, Point.AFTER_COMMIT, Point.BETWEEN_COMMITS)

    @property
    def leaves_uncertain_part(self) -> bool:
        """True if the replica shows a part that was not committed, until its check removes that."""
        return self.effect is Effect.LOSE_SESSION and self.point is Point.BEFORE_COMMIT

    @property
    def stays_down(self) -> bool:
        """True if verify restarts the replica only after its session has expired, and the others have noticed."""
        return self.effect is Effect.KILL_REPLICA and self.point is Point.BEFORE_QUORUM

    @property
    def is_late_entry(self) -> bool:
        """True if the query has ended, and only its request to the coordinator is still on its way."""
        return self.is_late and self.error is errors.KeeperException

    @property
    def ends_program(self) -> bool:
        return self.effect in _ENDING_PROGRAM

    @property
    def hits_source(self) -> bool:
        return self.effect in _AT_SOURCE

    @property
    def effect_on_request(self) -> Effect:
        """What happens to a request to another service. It is SOURCE_OUTAGE only if connections are refused."""
        return Effect.SOURCE_ERROR if self.status else self.repeats or self.effect

    @property
    def needs_http_source(self) -> bool:
        return self.effect_on_request in (Effect.SOURCE_ERROR, Effect.CUT_SOURCE_REPLY)

    @property
    def adds_client(self) -> bool:
        """True if another client acts between two statements, and nothing fails."""
        return self.effect in (Effect.LIVE_INSERT, Effect.SECOND_COPY)

    @property
    def ends_query(self) -> bool:
        """True if the server itself gives up. A query outlives its connection."""
        is_server_error = self.effect is Effect.FAIL and not issubclass(self.error, ConnectionDropped)
        return is_server_error or self.effect is Effect.KILL_REPLICA

    @property
    def changes_result(self) -> bool:
        return self.effect in (Effect.REORDER_RESULT, Effect.CUT_RESULT)

    @property
    def is_silent(self) -> bool:
        """True if the statement succeeds, and nothing happens to its server."""
        if self.effect is Effect.STOP_PROGRAM:
            return not self.lasts
        return self.changes_result or self.hits_source or self.effect is Effect.KILL_IN_CHECKPOINT

    @property
    def needs_verify(self) -> bool:
        if self.lasts or self.waits_for_exit or self.ends_program or self.changes_result or self.hits_source:
            return True
        if self.adds_client or (self.is_late and self.is_at_commit):
            return True
        return self.is_long or self.effect in (Effect.LAG, Effect.DELAY_DDL, Effect.LOSE_POWER, Effect.MERGE_SOURCE)

    @property
    def needs_model(self) -> bool:
        """True if a proxy cannot apply it, because it happens inside a server or changes a query."""
        if self.leaves_uncertain_part and self.error is not errors.UnknownStatusOfInsert:
            return True  # from a proxy, it would be that error before the statement
        is_midway = self.needs_shards or self.point in _MIDWAY_POINTS
        is_visible = self.ends_program or self.effect in (Effect.FAIL, Effect.DELAY, Effect.LOSE_SESSION, Effect.LAG)
        return is_midway or not (is_visible or self.hits_source or self.adds_client)

    @property
    def is_held(self) -> bool:
        """True if the request waits while its client gives up. This needs HTTP or the native protocol."""
        return self.is_late or (self.effect is Effect.DELAY and self.is_before)

    @property
    def outlasts_client(self) -> bool:
        """True if the request is still running when its client gives up."""
        return self.is_late or self.effect is Effect.DELAY

    @property
    def needs_sent_status(self) -> bool:
        return self.error is ErrorAfterHeaders

    @property
    def needs_http(self) -> bool:
        """A proxy of the native protocol can only close the connection."""
        return issubclass(self.error, ProxyError | ErrorAfterHeaders)

    @property
    def needs_shards(self) -> bool:
        return self.point in (Point.BETWEEN_SHARDS, Point.BEFORE_DISTRIBUTED_SEND, Point.AFTER_DISTRIBUTED_SEND)

    @property
    def needs_replication(self) -> bool:
        is_keeper_error = self.error in (errors.TableIsReadOnly, errors.KeeperException) or self.signal == _UNKNOWN
        return is_keeper_error or self.effect in (Effect.LOSE_SESSION, Effect.EVICT_IDS)

    def raised(self, table: str = "") -> ClickHouseError:
        """Return the error for the client. Its message begins as ClickHouse's does, since some programs match it."""
        where = f": {table}" if table else ""
        error = self.error(f"{_MESSAGES.get(self.error.name, self.description)}{where} (injected fault {self.name})")
        if isinstance(error, ConnectionDropped) and not (self.is_held or self.is_in_result):
            error.point = self.point
        return error


_UNKNOWN = "unknown-status"
_MESSAGES = {
    "DEADLOCK_AVOIDED": "Locking attempt has timed out! Possible deadlock avoided. Client should retry",
    "KEEPER_EXCEPTION": "Coordination error: Connection loss",
    "MEMORY_LIMIT_EXCEEDED": "(total) memory limit exceeded",
    "NOT_ENOUGH_SPACE": "Cannot reserve 1.00 MiB, not enough space",
    "QUERY_WAS_CANCELLED": "Query was cancelled",
    "TABLE_IS_READ_ONLY": "Table is in readonly mode",
    "TIMEOUT_EXCEEDED": "Timeout exceeded",
    "TOO_FEW_LIVE_REPLICAS": "Number of alive replicas is less than requested quorum",
    "TOO_MANY_PARTS": "Too many parts in table",
    "TOO_MANY_SIMULTANEOUS_QUERIES": "Too many simultaneous queries",
    "UNEXPECTED_ZOOKEEPER_ERROR": "Unexpected logical error while adding block",
    "UNFINISHED": "The statement is not finished on all replicas. It will be done asynchronously",
    "UNKNOWN_STATUS_OF_INSERT": "Unknown quorum status: timeout while waiting for it",
    "UNKNOWN_TABLE": "Table does not exist",
}


def _kill(point: Point, when: str) -> Fault:
    return Fault(f"kill-{point}", point, Effect.KILL_REPLICA, f"The replica is killed {when}", needs_retry=True)


def _fail(
    name: str, point: Point, error: type[ClickHouseError], statements: Kind = Kind.NONE, *, needs_retry: bool = False
) -> Fault:
    if issubclass(error, ProxyError):
        what = f"A proxy returns status {error.status}"
    elif error is ErrorAfterHeaders:
        what = f"{error.name} under HTTP status 200"
    else:
        what = "The connection closes" if error is ConnectionDropped else error.name
    when = {_AFTER: "after the statement", _MIDWAY: "after a part of an insert"}.get(point, "before the statement")
    description = f"{what} {when}"
    return Fault(name, point, Effect.FAIL, description, statements, error, needs_retry=needs_retry)


def _uncertain(name: str, error: type[ClickHouseError]) -> Fault:
    description = f"{error.name} in a commit that is not applied, whose part is visible on its replica for a while"
    return Fault(name, Point.BEFORE_COMMIT, Effect.LOSE_SESSION, description, error=error)


def _between_commits(name: str, error: type[ClickHouseError]) -> Fault:
    description = f"{error.name} between two commits of a statement, such as MOVE PARTITION"
    return Fault(f"{name}-between-commits", Point.BETWEEN_COMMITS, Effect.FAIL, description, error=error)


def _of_quorum(name: str, error: type[ClickHouseError]) -> Fault:
    description = f"{error.name} before a quorum insert is stored"
    return Fault(name, Point.BEFORE_WRITE, Effect.FAIL, description, error=error, needs_quorum=True)


def _outage(name: str, point: Point, error: type[ClickHouseError], statements: Kind, what: str) -> Fault:
    return Fault(name, point, Effect.FAIL, f"{what}, for several attempts", statements, error, lasts=True)


def _long_outage(name: str, point: Point, error: type[ClickHouseError], statements: Kind, what: str) -> Fault:
    description = f"{what}, until the program gives up"
    return Fault(name, point, Effect.FAIL, description, statements, error, lasts=True, is_long=True)


def _long_stall(name: str, outcome: str) -> Fault:
    description = f"An insert waits until even a patient client leaves, and is {outcome}"
    return Fault(name, _BEFORE, Effect.DELAY, description, is_long=True)


def _long_source_outage(name: str, what: str, status: int = 0) -> Fault:
    description = f"{what}, until the program gives up"
    return Fault(name, _AFTER, Effect.SOURCE_OUTAGE, description, is_long=True, status=status)


def _source_error(status: int) -> Fault:
    description = f"An HTTP source answers one request with {status}"
    return Fault(f"source-{status}", _AFTER, Effect.SOURCE_ERROR, description, status=status)


def _source_error_outage(status: int) -> Fault:
    description = f"An HTTP source answers with {status}, for several attempts"
    return Fault(f"source-{status}-outage", _AFTER, Effect.SOURCE_OUTAGE, description, status=status)


def _in_result(name: str, error: type[ClickHouseError], what: str) -> Fault:
    return Fault(name, None, Effect.FAIL, f"{what} after a part of a result", Kind.READ, error, is_in_result=True)


def _cut(name: str, rows: int, what: str) -> Fault:
    description = f"A query with timeout_overflow_mode = 'break' returns {what}, without an error"
    return Fault(name, None, Effect.CUT_RESULT, description, Kind.READ | Kind.WRITE, rows=rows)


def _late(
    name: str, what: str, error: type[ClickHouseError], statements: Kind, effect: Effect = Effect.FAIL
) -> Fault:
    description = f"{what}, and the statement is executed after its retry"
    return Fault(name, _BEFORE, effect, description, statements, error, is_late=True)


def _kill_program(name: str, point: Point, when: str, statements: Kind = Kind.NONE) -> Fault:
    description = f"The program is killed {when}, and restarted"
    return Fault(
        f"kill-program-{name}",
        point,
        Effect.KILL_PROGRAM,
        description,
        statements,
        needs_retry=True,
        is_default=False,
    )


def _stop_program(name: str, when: str, pause_share: float = 0.0) -> Fault:
    description = f"The program gets SIGTERM {when}, and is restarted"
    return Fault(name, _AFTER, Effect.STOP_PROGRAM, description, Kind.ANY, is_default=False, pause_share=pause_share)


_BEFORE, _MIDWAY, _AFTER = Point.INSERT_RECEIVED, Point.BETWEEN_PARTITIONS, Point.BEFORE_RESPONSE
_DEADLOCK_AVOIDED = errors.error_class(473, "DEADLOCK_AVOIDED")
_CHANGES = Kind.DDL | Kind.CHANGE  # of names or of stored rows
_IN_KEEPER = Kind.SYSTEM | _CHANGES

FAULTS = {
    fault.name: fault
    for fault in (
        Fault("lag", None, Effect.LAG, "Replication and mutations stand still until awaited"),
        _fail("lost-request", _BEFORE, ConnectionDropped, Kind.ANY, needs_retry=True),
        _fail("lost-response", _AFTER, ConnectionDropped, Kind.ANY, needs_retry=True),
        _kill(Point.BEFORE_ASYNC_FLUSH, "with the rows in its asynchronous insert queue"),
        _kill(Point.BEFORE_COMMIT, "before the first commit"),
        _kill(Point.AFTER_COMMIT, "after the first commit"),
        _kill(Point.BEFORE_QUORUM, "with the only copy of a part, and stays down until its quorum has failed"),
        _kill(Point.BETWEEN_COMMITS, "between two commits of a statement, such as MOVE PARTITION"),
        _kill(Point.BETWEEN_PARTITIONS, "after committing one of several partitions"),
        _kill(Point.BETWEEN_TABLE_AND_VIEW, "before the rows reach a materialized view"),
        Fault(
            "shard-failure",
            Point.BETWEEN_SHARDS,
            Effect.FAIL,
            "One shard fails, and another gets its rows",
            error=errors.NetworkError,
            needs_retry=True,
        ),
        _kill(Point.BEFORE_DISTRIBUTED_SEND, "with acknowledged rows in its send queue"),
        _kill(Point.AFTER_DISTRIBUTED_SEND, "after sending a queued block, which it then sends again"),
        Fault(
            "resent-block",
            Point.AFTER_DISTRIBUTED_SEND,
            Effect.FAIL,
            "A queued block is sent to its shard twice",
            error=errors.NetworkError,
            needs_retry=True,
        ),
        replace(_uncertain("session-lost-before-commit", errors.UnknownStatusOfInsert), needs_retry=True),
        Fault(
            "session-lost-after-commit",
            Point.AFTER_COMMIT,
            Effect.LOSE_SESSION,
            "UNKNOWN_STATUS_OF_INSERT, and the commit was applied",
            error=errors.UnknownStatusOfInsert,
            needs_retry=True,
        ),
        _fail("read-only", Point.BEFORE_WRITE, errors.TableIsReadOnly, Kind.SYSTEM | Kind.CHANGE, needs_retry=True),
        _fail("too-many-parts", Point.BEFORE_WRITE, errors.TooManyParts, needs_retry=True),
        Fault(
            "quorum-timeout",
            Point.BEFORE_QUORUM,
            Effect.FAIL,
            "The wait for the quorum times out",
            error=errors.UnknownStatusOfInsert,
            needs_retry=True,
        ),
        Fault("slow-response", _AFTER, Effect.DELAY, "The response is delayed", Kind.WRITE, needs_retry=True),
        Fault(
            "kill-after-statement",
            _AFTER,
            Effect.KILL_REPLICA,
            "The replica is killed after executing the statement",
            Kind.ANY,
        ),
        Fault(
            "partial-on-cluster",
            None,
            Effect.DELAY_DDL,
            "ON CLUSTER times out, and the other servers execute it later",
            Kind.ANY,
        ),
        _outage("outage", _BEFORE, ConnectionDropped, Kind.ANY, "The connection closes before each statement"),
        _outage(
            "read-only-outage",
            Point.BEFORE_WRITE,
            errors.TableIsReadOnly,
            Kind.NONE,
            "Inserts into the table fail with TABLE_IS_READ_ONLY",
        ),
        _outage(
            "too-many-parts-outage",
            Point.BEFORE_WRITE,
            errors.TooManyParts,
            Kind.NONE,
            "Inserts into the table fail with TOO_MANY_PARTS",
        ),
        _outage(
            "memory-limit-outage",
            _BEFORE,
            errors.MemoryLimitExceeded,
            Kind.ANY,
            "MEMORY_LIMIT_EXCEEDED before each statement",
        ),
        _outage("proxy-503-outage", _BEFORE, ServiceUnavailable, Kind.ANY, "A proxy returns status 503"),
        _outage(
            "outage-after-statement",
            _AFTER,
            ConnectionDropped,
            Kind.WRITE,
            "The connection closes after the statement and then before each",
        ),
        _outage(
            "outage-midway",
            _MIDWAY,
            ConnectionDropped,
            Kind.NONE,
            "The connection closes after a part of an insert and then before each statement",
        ),
        _in_result("lost-result", ConnectionDropped, "The connection closes"),
        _in_result("memory-limit-in-result", errors.MemoryLimitExceeded, "MEMORY_LIMIT_EXCEEDED"),
        _cut("empty-result", 0, "no rows"),
        _cut("short-result", 1, "only its first row"),
        Fault(
            "reordered-result",
            None,
            Effect.REORDER_RESULT,
            "Rows that tie in ORDER BY change their order before a query with LIMIT or row_number",
            Kind.READ | Kind.WRITE,
        ),
        _fail("too-many-queries", _BEFORE, errors.TooManySimultaneousQueries, Kind.ANY),
        _fail("memory-limit", _BEFORE, errors.MemoryLimitExceeded, Kind.ANY),
        _fail("timeout-exceeded", _BEFORE, errors.TimeoutExceeded, Kind.LONG),
        _fail("cancelled", _BEFORE, errors.QueryWasCancelled, Kind.LONG),
        _fail("lock-timeout", _BEFORE, _DEADLOCK_AVOIDED, Kind.READ | Kind.WRITE),
        _fail("no-space", Point.BEFORE_WRITE, errors.NotEnoughSpace, Kind.DDL | Kind.CHANGE),
        _fail("keeper-error", Point.BEFORE_WRITE, errors.KeeperException, _IN_KEEPER),
        _fail("unknown-table", _BEFORE, errors.UnknownTable),
        _fail("memory-limit-midway", _MIDWAY, errors.MemoryLimitExceeded),
        _fail("timeout-exceeded-midway", _MIDWAY, errors.TimeoutExceeded),
        _fail("cancelled-midway", _MIDWAY, errors.QueryWasCancelled),
        _fail("no-space-midway", _MIDWAY, errors.NotEnoughSpace),
        _fail("keeper-error-midway", _MIDWAY, errors.KeeperException),
        _fail("read-only-midway", _MIDWAY, errors.TableIsReadOnly),
        Fault(
            "too-many-parts-midway",
            Point.BETWEEN_TABLE_AND_VIEW,
            Effect.FAIL,
            "TOO_MANY_PARTS in the target of a materialized view",
            error=errors.TooManyParts,
        ),
        _uncertain("timeout-exceeded-in-commit", errors.TimeoutExceeded),
        _uncertain("cancelled-in-commit", errors.QueryWasCancelled),
        _between_commits("keeper-error", errors.KeeperException),
        _between_commits("read-only", errors.TableIsReadOnly),
        _between_commits("timeout-exceeded", errors.TimeoutExceeded),
        _between_commits("unfinished", errors.Unfinished),
        _of_quorum("unexpected-keeper-error", errors.UnexpectedZooKeeperError),
        _of_quorum("too-few-live-replicas", errors.TooFewLiveReplicas),
        _fail("timeout-exceeded-after", _AFTER, errors.TimeoutExceeded, Kind.WRITE),
        _fail("cancelled-after", _AFTER, errors.QueryWasCancelled, Kind.WRITE),
        Fault(
            "keeper-error-after",
            None,
            Effect.FAIL,
            "KEEPER_EXCEPTION after a statement other than an insert",
            Kind.DDL | Kind.CHANGE,
            errors.KeeperException,
        ),
        Fault(
            "unfinished",
            None,
            Effect.FAIL,
            "UNFINISHED after an ALTER or a mutation, which continues",
            Kind.CHANGE,
            errors.Unfinished,
        ),
        _fail("proxy-502", _BEFORE, BadGateway, Kind.ANY),
        _fail("proxy-503", _BEFORE, ServiceUnavailable, Kind.ANY),
        _fail("proxy-504", _BEFORE, GatewayTimeout, Kind.ANY),
        _fail("proxy-502-after", _AFTER, BadGateway, Kind.WRITE),
        _fail("proxy-503-after", _AFTER, ServiceUnavailable, Kind.WRITE),
        _fail("proxy-504-after", _AFTER, GatewayTimeout, Kind.WRITE),
        _fail("error-under-200", _BEFORE, ErrorAfterHeaders, Kind.READ | Kind.WRITE),
        _fail("error-under-200-midway", _MIDWAY, ErrorAfterHeaders),
        _fail("error-under-200-after", _AFTER, ErrorAfterHeaders, Kind.WRITE),
        Fault(
            "stalled-request",
            _BEFORE,
            Effect.DELAY,
            "The request waits, and is dropped if the client leaves",
            Kind.ANY,
        ),
        _late("late-request", "The connection closes", ConnectionDropped, _CHANGES),
        _late("proxy-504-late", "A proxy returns status 504", GatewayTimeout, _CHANGES),
        _late("timeout-exceeded-late", "An asynchronous insert times out", errors.TimeoutExceeded, Kind.NONE),
        Fault(
            "keeper-error-late",
            None,
            Effect.FAIL,
            "KEEPER_EXCEPTION, and the statement takes effect just before the next write",
            Kind.CHANGE,
            errors.KeeperException,
            is_late=True,
        ),
        Fault(
            "keeper-error-late-between-commits",
            Point.BETWEEN_COMMITS,
            Effect.FAIL,
            "KEEPER_EXCEPTION between two commits of a statement, and the second arrives just before the next write",
            error=errors.KeeperException,
            is_late=True,
        ),
        _late("slow-request", "The request waits until the client leaves", ConnectionDropped, _CHANGES, Effect.DELAY),
        _long_outage(
            "long-outage", _BEFORE, ConnectionDropped, Kind.ANY, "Connections close, or any other error repeats"
        ),
        _long_outage(
            "long-too-many-parts-outage",
            Point.BEFORE_WRITE,
            errors.TooManyParts,
            Kind.NONE,
            "Inserts into the table fail with TOO_MANY_PARTS",
        ),
        replace(_long_stall("long-slow-request", "executed after its retry"), is_late=True),
        _long_stall("long-stall", "dropped, as are its retries"),
        Fault(
            "merge-before-retry",
            _AFTER,
            Effect.MERGE_SOURCE,
            "The response to an INSERT … SELECT is lost, and its source merges before the retry",
        ),
        # Few pipelines survive the rest.
        Fault(
            "overtaken-request",
            _BEFORE,
            Effect.FAIL,
            "The connection closes, and the statement is executed after the program has exited",
            Kind.WRITE,
            is_late=True,
            waits_for_exit=True,
            is_default=False,
        ),
        Fault(
            "late-retry",
            _AFTER,
            Effect.EVICT_IDS,
            "The response is lost, and the ids leave the deduplication window",
            needs_retry=True,
            is_default=False,
        ),
        Fault(
            "lost-disk",
            _AFTER,
            Effect.LOSE_DISK,
            "The replica responds, then loses its parts before others fetch them",
            needs_retry=True,
            is_default=False,
        ),
        Fault(
            "power-loss-before-distributed-send",
            Point.BEFORE_DISTRIBUTED_SEND,
            Effect.LOSE_POWER,
            "The replica is killed, and loses the queued blocks that it has not synced",
            needs_retry=True,
            is_default=False,
        ),
        _kill_program("before-insert", _BEFORE, "before the insert"),
        _kill_program("after-insert", _AFTER, "before it gets the response"),
        _kill_program("before-statement", _BEFORE, "before any statement", Kind.ANY),
        _kill_program("after-statement", _AFTER, "before the response to any statement", Kind.ANY),
        Fault(
            "kill-program-in-checkpoint",
            _AFTER,
            Effect.KILL_IN_CHECKPOINT,
            "The program is killed between two changes of its files after a write, and restarted",
            Kind.WRITE,
            is_default=False,
        ),
        Fault(
            "kill-program-in-rewrite",
            _AFTER,
            Effect.KILL_IN_CHECKPOINT,
            "The program is killed while a file that it rewrites after a write is empty, and restarted",
            Kind.WRITE,
            is_default=False,
            is_in_rewrite=True,
        ),
        _stop_program("stop-program", "during a statement that succeeds"),
        _stop_program("stop-program-early-in-pause", "early in its pause between two statements", 0.25),
        _stop_program("stop-program-late-in-pause", "late in its pause between two statements", 0.7),
        Fault(
            "stop-program-in-outage",
            _BEFORE,
            Effect.STOP_PROGRAM,
            "The program gets SIGTERM during an outage, and is restarted",
            Kind.ANY,
            lasts=True,
            is_default=False,
        ),
        Fault(
            "kill-program-in-outage",
            _BEFORE,
            Effect.KILL_AFTER_WAIT,
            "The insert hangs for some seconds and fails, and the program is then killed and restarted",
            is_default=False,
        ),
        Fault(
            "source-lost-reply",
            _AFTER,
            Effect.LOSE_SOURCE_REPLY,
            "Another service executes a request, and the connection closes before its reply",
        ),
        Fault(
            "source-lost-request",
            _AFTER,
            Effect.LOSE_SOURCE_REQUEST,
            "The connection to another service closes before a request",
        ),
        Fault(
            "source-outage",
            _AFTER,
            Effect.SOURCE_OUTAGE,
            "All connections to another service close, and it refuses new ones for several attempts",
        ),
        *map(_source_error, (503, 429, 500)),
        *map(_source_error_outage, (503, 429, 500)),
        Fault("source-cut-reply", _AFTER, Effect.CUT_SOURCE_REPLY, "An HTTP source stops in the middle of a reply"),
        _long_source_outage("long-source-outage", "Another service refuses connections, or any other error repeats"),
        _long_source_outage("long-source-503-outage", "An HTTP source answers with 503", 503),
        Fault(
            "kill-program-before-source-request",
            _AFTER,
            Effect.KILL_BEFORE_SOURCE_REQUEST,
            "The program is killed before a request to another service, and restarted",
            is_default=False,
        ),
        Fault("live-insert", None, Effect.LIVE_INSERT, "Another client inserts after the statement, or during it"),
        Fault(
            "second-copy",
            None,
            Effect.SECOND_COPY,
            "The program stands still after the statement, while a second copy runs",
            is_default=False,
        ),
    )
}


def _long_outages() -> Iterator[Fault]:
    """Yield one for each error that a client can tell from the others, unless that has a long outage by name.

    A program may count each error apart, and nothing shows that before it reaches its limit. So no reaction to a
    short fault can stand for these runs. A signal has the name of the fault that sends it once.
    """
    outage, source_outage = FAULTS["long-outage"], FAULTS["long-source-outage"]
    sent = {fault.error for fault in FAULTS.values() if fault.is_long}
    # The fault of that error leaves a part behind. Here the commit fails before there is one.
    unknown = _fail(_UNKNOWN, Point.BEFORE_WRITE, errors.UnknownStatusOfInsert)
    for once in (FAULTS["shard-failure"], *filter(_fails_without_effect, FAULTS.values()), unknown):
        if once.error not in sent:
            sent.add(once.error)
            yield replace(
                outage,
                signal=once.name,
                description=f"{once.description}, until the program gives up",
                point=once.point,
                statements=Kind.ANY if once.statements is Kind.ANY else Kind.NONE,
                error=once.error,
                needs_quorum=once.needs_quorum,
            )
    for status in (429, 500, 502, 504):
        yield replace(source_outage, signal=str(status), status=status)
    yield replace(source_outage, signal="lost-request", repeats=Effect.LOSE_SOURCE_REQUEST)
    yield replace(source_outage, signal="cut-reply", repeats=Effect.CUT_SOURCE_REPLY)
    yield replace(source_outage, signal="stalled-request", repeats=Effect.DELAY)


def _fails_without_effect(fault: Fault) -> bool:
    return fault.effect is Effect.FAIL and fault.is_before and not (fault.is_late or fault.lasts)


_WITH_SIGNAL = {fault.full_name: fault for fault in _long_outages()}


def other_signals(fault: Fault) -> list[Fault]:
    """Return the same long outage with each other error. Any other fault has none."""
    return [other for other in _WITH_SIGNAL.values() if other.name == fault.name]


def fault_with_signal(full_name: str) -> Fault:
    """As `fault_named`, but it also takes a name such as long-outage:proxy-502."""
    name, _, signal = full_name.partition(":")
    fault = fault_named(name)
    if signal and full_name not in _WITH_SIGNAL:
        choices = ", ".join(other.full_name for other in (fault, *other_signals(fault)))
        raise BadArguments(f"Unknown fault {full_name!r}. Use one of these: {choices}")
    return _WITH_SIGNAL.get(full_name, fault)


def fault_named(name: str) -> Fault:
    """Raises BadArguments."""
    if name not in FAULTS:
        raise BadArguments(
            f"Unknown fault {name!r}.{did_you_mean(name, FAULTS)} chsim fault --list describes all faults"
        )
    return FAULTS[name]


def can_fire(fault: Fault, point: Point, zookeeper_path: str) -> bool:
    """Only the commit of a replicated table has a session to lose."""
    return point in fault.points and (fault.effect is not Effect.LOSE_SESSION or bool(zookeeper_path))
