"""The statements of one run, in the order of their arrival."""

from __future__ import annotations

import re
import sys
import time
from collections import Counter
from collections.abc import Iterator, Sequence, Set
from dataclasses import KW_ONLY, dataclass, field, replace
from enum import StrEnum
from functools import lru_cache
from itertools import pairwise

from clickhouse_sim.access.redaction import learn, redacted
from clickhouse_sim.faults.catalog import Kind
from clickhouse_sim.sql.text.lexer import tokens
from clickhouse_sim.verify.history.attempts import Attempt
from clickhouse_sim.verify.history.facts import Facts
from clickhouse_sim.verify.history.live_rows import LiveRows
from clickhouse_sim.verify.history.schedule import FileChange, Injection, Place
from clickhouse_sim.verify.history.scope import Scope
from clickhouse_sim.verify.history.tables import Definitions, Tables
from clickhouse_sim.verify.history.traffic import Traffic
from clickhouse_sim.verify.report import PROGRAM, Difference, StatementSummary, Step
from clickhouse_sim.verify.reports.excerpt import one_line
from replica.api.commands import (
    AlterSettings,
    AlterTable,
    Command,
    CreateTable,
    Definition,
    DropPart,
    DropPartition,
    DropTable,
    InsertStatus,
    KillMutation,
    ModifyQuery,
    MovePartition,
    Mutate,
    RenameTable,
    RowSource,
)
from replica.api.errors import ClickHouseError
from replica.api.fault_points import ConnectionDropped, Point, ProxyError
from replica.protocol.plurals import counted
from replica.protocol.quoting import abbreviated

NO_RESPONSE = "a closed connection"
REPLICATION_TABLES = frozenset(("distribution_queue", "mutations", "replicas", "replication_queue"))
"""A program that reads one of these system tables twice is waiting for replication."""

MOST_ISOLATED = 16  # connections, each of which costs a run
MOST_LATE_WRITES = 16  # likewise

_ABOUT_EXISTENCE = {"UNKNOWN_TABLE", "UNKNOWN_DATABASE", "TABLE_ALREADY_EXISTS", "DATABASE_ALREADY_EXISTS"}
ABOUT_REQUESTS = {"SESSION_IS_LOCKED", "QUERY_WITH_SAME_ID_IS_ALREADY_RUNNING"}
_REMOVES_NOTHING = re.compile(
    r"Create\w*|Alter|ADD_\w+|COMMENT_COLUMN|MODIFY_(COLUMN|COMMENT|SETTING)|MATERIALIZE_(INDEX|PROJECTION)"
)
_REDEFINES = re.compile(
    r"DROP_(COLUMN|INDEX|PROJECTION|CONSTRAINT)|(MODIFY|REMOVE)_(TTL|QUERY|ORDER_BY)|RESET_SETTING|MATERIALIZE_\w+"
)
_SQL_LENGTH = 400
_WORD = re.compile(r"[^\W_]+")
_LITERALS = re.compile(r"\?(?: , \?)+")


def error_name(error: ClickHouseError) -> str:
    """Return what the program sees of an error."""
    if isinstance(error, ProxyError):
        return f"status {error.status} from a proxy"
    return NO_RESPONSE if isinstance(error, ConnectionDropped) else error.name


@lru_cache(maxsize=64)
def _without_comments(sql: str) -> str:
    pieces, end = [], 0
    for token in tokens(sql):
        between = sql[end : token.start()]
        pieces += [" " if between.strip() else between, token[0]]
        end = token.end()
    return "".join(pieces).lstrip()


@lru_cache(maxsize=64)
def _without_literals(sql: str) -> str:
    return " ".join("?" if token[0][0] in "'0123456789" else token[0] for token in tokens(sql))


def is_detach(command: Command) -> bool:
    """Each replica detaches the parts that it has by then, and cancels its other fetches (executeDropRange)."""
    return isinstance(command, DropPartition | DropPart) and command.detach


class Sender(StrEnum):
    """The values are the labels in a report."""

    PROGRAM = ""
    WRITER = "other client"
    FIRST_COPY = "copy 1"
    SECOND_COPY = "copy 2"


@dataclass(eq=False, slots=True)
class Statement:
    """One request of the program, and what became of it. A retry is a statement of its own.

    The backend fills in the fields while it executes the request. Statements are compared by identity.
    """

    # --- the request ---
    number: int  # from 1 in order of arrival, so it is `History.statements[number - 1]`; 0 if it is not recorded
    replica: str  # the server that received it
    sql: str  # without comments, since they must not affect a verdict
    shape: str = ""  # its text without what varies between runs and batches
    _: KW_ONLY
    sender: Sender = Sender.PROGRAM
    query_id: str = ""
    is_http: bool = False
    sends_status_early: bool = False  # it asked for progress in HTTP headers
    connection: int = 0  # on Cloud, the number of the first statement of its connection or session

    # --- its place in the run ---
    start: int = 0  # the number of restarts before it
    started: float = field(default_factory=time.monotonic)
    ended: float | None = None  # the time.monotonic() of its end; None while it runs
    usual_number: int = 0  # its number in the run without faults, or 0 if it is not recognized
    # With --migration, from the end of the run: its number in the script from 0, and words such as "line 3".
    step: int = 0
    place: str = ""

    # --- what its syntax and settings show ---
    kind: Kind = Kind.NONE  # until it is parsed
    facts: Facts = field(default_factory=Facts)
    has_limit: bool = False  # its query has a LIMIT, or numbers its rows
    may_break: bool = False  # a timeout ends its query without an error
    is_sequential: bool = False  # the whole statement has select_sequential_consistency
    skips_shards: bool = False  # it, or a table that it reads, has skip_unavailable_shards
    may_skip_shards: bool = False  # it is a query that does not turn that setting off
    has_subquery: bool = False  # it is a mutation that reads other tables
    changes_session: bool = False  # SET, USE or a write to a temporary table

    # --- the response ---
    error: str = ""  # what the program got instead of success
    refusal: str = ""  # the message of that error, if no fault caused it
    has_result: bool = False  # the server began to send the result of a query
    is_streamed: bool = False  # HTTP status 200 was sent before its last row

    # --- what verify did to it ---
    fault: str = ""  # the name of the fault that hit it, also as a later attempt of an outage
    is_interrupted: bool = False  # a fault ended it before the replicas had executed its change
    is_rewritten: bool = False  # verify has changed its query
    is_reordered: bool = False  # its rows came in reverse, as far as its ORDER BY allows

    # --- if it is a late request, which still runs after the program has given up on it ---
    overtakers: list[str] = field(default_factory=list)  # the other shapes that ended meanwhile, in their order
    is_noticed: bool = False  # the program may have learned that it was still running after its error
    is_dropped: bool = False  # it was held, and has not been executed

    # --- the servers that it involved ---
    servers: set[str] = field(default_factory=set)  # those that it sent requests to
    uses_keeper: bool = False  # it needs ZooKeeper, so the faults of replication can hit it
    is_distributed_ddl: bool = False  # other servers execute it too
    is_logged_ddl: bool = False  # it goes through the log of a Replicated database
    waits_for_all_hosts: bool = False  # its ON CLUSTER has no timeout

    # --- what it wrote ---
    attempts: list[Attempt] = field(default_factory=list)  # the blocks that it inserted, in their order
    commands: list[Command] = field(default_factory=list)  # those that its own replica executed
    last_command: Command | None = None  # on any server
    points: Counter[tuple[Point, str]] = field(default_factory=Counter)  # as in `Attempt`, if it is a change
    write_numbers: dict[str, int] = field(default_factory=dict)  # on the model, one for each table that it changes
    mutated_parts: int = 0  # how many parts its mutation covers, in a run with `LagConditions.mutated_part`
    reloads: set[tuple[str, str]] = field(default_factory=set)  # a dictionary, or "" for all, and a server

    # --- what it read ---
    reads: set[str] = field(default_factory=set)  # the tables whose rows it read
    read_on: frozenset[str] = frozenset()  # the servers of those reads; only the model knows them
    local_reads: dict[tuple[str, str], str] = field(default_factory=dict)  # engines, by local table and server
    reads_catalog: bool = False  # it read the parts, row counts or columns of tables, but not from their rows
    inspects: set[str] = field(default_factory=set)  # those of `REPLICATION_TABLES` that it read
    counts_part_checks: bool = False  # it read `parts_to_check` of system.replicas
    uncertain_reads: set[str] = field(default_factory=set)  # the `reads` with a part whose commit was unknown
    read_logs: tuple[str, ...] = ()  # system tables such as query_log; only the model records them

    # --- how lag affected it ---
    # By table, the earlier statements whose effects its read lacked.
    stale: dict[str, list[Statement]] = field(default_factory=dict)
    stale_on: dict[str, set[str]] = field(default_factory=dict)  # by table, the servers of each stale read
    unsent: dict[str, list[Statement]] = field(default_factory=dict)  # the part of `stale` that was in send queues
    released: set[Statement] = field(default_factory=set)  # writes that verify could not hold back, because of it

    # --- of a write, only in a run without faults ---
    scope: Scope | None = None  # what its names referred to
    file_changes: list[FileChange] = field(default_factory=list)  # those of the program, until its next write
    copied_rows: Difference | None = None  # on real servers, each replica has stored the rows of its SELECT

    def __post_init__(self) -> None:
        learn(self.sql)

    @property
    def is_read(self) -> bool:
        return self.kind in (Kind.READ, Kind.SESSION)

    @property
    def is_insert(self) -> bool:
        return self.kind is Kind.INSERT

    @property
    def is_of_other_client(self) -> bool:
        return self.sender in (Sender.WRITER, Sender.SECOND_COPY)

    @property
    def is_copy(self) -> bool:
        """True for a write that reads rows, such as INSERT … SELECT, POPULATE or ATTACH PARTITION FROM."""
        alters = any(isinstance(command, Mutate | ModifyQuery | AlterTable) for command in self.commands)
        return bool(self.reads and self.kind & Kind.WRITE) and not alters

    @property
    def is_mutation(self) -> bool:
        """True for an UPDATE or DELETE of stored rows."""
        return self.is_update or not self.facts.actions.isdisjoint(("Delete", "DELETE"))

    @property
    def is_update(self) -> bool:
        return not self.facts.actions.isdisjoint(("Update", "UPDATE"))

    @property
    def removes_nothing(self) -> bool:
        """True if it adds an object or changes one in place, and neither moves rows nor takes their way from them."""
        if self.kind is Kind.SESSION:
            return True
        if self.kind not in (Kind.DDL, Kind.CHANGE) or self.is_copy:
            return False
        replaces = any(getattr(command, "or_replace", False) for command in self.commands)
        return not replaces and all(map(_REMOVES_NOTHING.fullmatch, self.facts.actions))

    @property
    def only_defines(self) -> bool:
        """True if it creates, drops or alters a definition, so that a repetition neither undoes nor doubles it."""
        if self.removes_nothing:
            return True
        if self.kind is Kind.DDL:
            return not (self.is_copy or self.is_swap)
        others = [action for action in self.facts.actions if not _REMOVES_NOTHING.fullmatch(action)]
        return self.kind is Kind.CHANGE and all(map(_REDEFINES.fullmatch, others))

    @property
    def is_move(self) -> bool:
        return any(isinstance(command, MovePartition) for command in self.commands)

    @property
    def changes_definitions(self) -> bool:
        alters = (isinstance(command, AlterTable | AlterSettings | ModifyQuery) for command in self.commands)
        return self.kind is Kind.DDL or any(alters)

    @property
    def has_rows(self) -> bool:
        return any(attempt.block.num_rows for attempt in self.attempts)

    @property
    def sees_data(self) -> bool:
        """True if it has read rows, their counts in system tables, or the state of replication or other queries."""
        if self.reads_catalog and not self.facts.table_names.isdisjoint(("parts", "tables")):
            return True
        return bool(self.reads or self.local_reads or self.inspects or self.read_logs) or self.facts.lists_queries

    @property
    def changes_stored_rows(self) -> bool:
        """True for a change or a copy, which deduplication usually does not protect."""
        return self.kind is Kind.CHANGE or bool(self.reads and not self.is_read)

    @property
    def enters_ddl_queue(self) -> bool:
        """True for ON CLUSTER outside a Replicated database. Each server executes these in their order of arrival."""
        return self.facts.is_on_cluster and not (self.is_read or self.is_insert or self.is_logged_ddl)

    @property
    def is_swap(self) -> bool:
        return "Rename" in self.facts.actions  # also EXCHANGE

    @property
    def without_literals(self) -> str:
        return _without_literals(self.sql)

    @property
    def text(self) -> str:
        return abbreviated(redacted(one_line(self.sql)[: 20 * _SQL_LENGTH]), _SQL_LENGTH)

    @property
    def name(self) -> str:
        return self.place or f"statement {self.number}"

    @property
    def label(self) -> str:
        """Its name and first words, for a sentence."""
        words = abbreviated(self.text, 60)
        is_enclosed = words.startswith("(") and words.endswith(")")
        return f"{self.name} {words if is_enclosed else f'({words})'}"

    @property
    def usual_label(self) -> str:
        """As `label`, but after a restart with the number that it has without faults, as in a migration's file."""
        if not (self.start and self.usual_number):
            return self.label
        return f"the repetition of {replace(self, number=self.usual_number).label}"

    @property
    def outcome(self) -> str:
        """Return the result as a report shows it: the error, or OK with what became of the rows."""
        if self.error or self.changes_session or not self.is_insert:
            return self.error or "OK"
        if not self.has_rows:
            return "OK, no rows"
        if any(attempt.deduplicated() for attempt in self.attempts):
            parts = (part for attempt in self.attempts for _, part in attempt.parts())
            is_whole = all(part.status is InsertStatus.DUPLICATE for part in parts)
            return "OK, deduplicated" if is_whole else "OK, partly deduplicated"
        if any(attempt.is_opaque for attempt in self.attempts):
            return "OK"
        rows = counted(sum(attempt.block.num_rows for attempt in self.attempts), "row")
        if any(attempt.is_unconfirmed for attempt in self.attempts):
            return f"OK, {rows} queued"
        return f"OK, {rows}"

    def times_at(self, point: Point) -> int:
        return sum(count for (passed, _), count in self.points.items() if passed is point)

    def renames(self) -> Iterator[tuple[str, str, bool]]:
        """Yield the old and the new name in each step, and whether it is an exchange."""
        for command in self.commands:
            step = command if isinstance(command, RenameTable) else None
            while step:
                yield f"{step.database}.{step.table}", f"{step.to_database}.{step.to_table}", step.exchange
                step = step.then

    def names(self, table: str) -> bool:
        return table in map(".".join, self.facts.tables)

    def mutates(self, table: str) -> bool:
        return any(isinstance(each, Mutate) and f"{each.database}.{each.table}" == table for each in self.commands)

    def empties(self, table: str) -> bool:
        """Return True if it has dropped or replaced the table, or dropped partitions of it."""
        return not self.error and any(
            f"{command.database}.{command.table}" == table
            for command in self.commands
            if isinstance(command, DropPartition | DropTable)
            or (isinstance(command, CreateTable) and command.or_replace)
        )

    def deletes_from(self, table: str) -> bool:
        return self.mutates(table) and not self.facts.actions.isdisjoint({"Delete", "DELETE"})

    def repeats(self, other: Statement) -> bool:
        """Return True if this is certainly a retry of the other one. A retry with other rows is not recognized."""
        if blocks := [attempt for attempt in other.attempts if attempt.options.row_source is RowSource.DATA]:
            return all(map(self._resends, blocks))
        if other.is_read:
            return self.shape == other.shape
        return self.sql == other.sql

    def _resends(self, block: Attempt) -> bool:
        """Return True if it sends the token or the rows of that block to the same table."""
        return any(
            (attempt.token and attempt.token == block.token) or attempt.has_rows_of(block)
            for attempt in self.attempts
            if attempt.table == block.table
        )

    def summary(self) -> StatementSummary:
        inserts = tuple(each.number for each in self.attempts)
        refusal = redacted(self.refusal)
        return StatementSummary(
            self.number,
            self.replica,
            self.text,
            self.outcome,
            refusal,
            self.fault,
            tuple(self.stale),
            inserts,
            self.start,
            self.sender.value,
        )


def overlapping(statements: Sequence[Statement]) -> set[Statement]:
    """Return the statements that were still running when the next one arrived, and those next ones."""
    pairs = (pair for pair in pairwise(statements) if pair[0].ended is None or pair[0].ended > pair[1].started)
    return {statement for pair in pairs for statement in pair}


@dataclass(slots=True)
class Hit:
    """A fault that fired. `inserts` is the number of inserts until then, including its `attempt`.

    `table` is the one that the attempt was writing to at that moment. `is_without_effect` describes the statement.
    """

    injection: Injection
    statement: Statement
    attempt: Attempt | None
    inserts: int
    table: str
    is_without_effect: bool = False
    next_server: str = ""  # the one behind the load balancer afterwards

    @property
    def is_overtaken(self) -> bool:
        """True if the request was late, and more than its own retry could run before it."""
        return bool(self.statement.overtakers) or self.injection.fault.waits_for_exit

    @property
    def place(self) -> str:
        return f"insert {self.attempt.number}" if self.attempt else self.statement.label


class History:
    """`attempts` are the blocks of all inserts, and `steps` the messages for the diagram.

    Words that are not in `vocabulary`, such as random table names, are left out of shapes.
    """

    def __init__(self, vocabulary: Set[str] | None = None) -> None:
        self.statements: list[Statement] = []
        self.attempts: list[Attempt] = []
        self.steps: list[Step] = []
        self.hits: list[Hit] = []
        self.repeated: list[tuple[int, Place]] = []  # each write that was sent again, after so many hits
        self.exits: list[int] = []  # the number of hits before each exit with an error
        self.restarts = 0
        self.fatal: set[tuple[str, str]] = set()  # each fault and shape at which alone a start failed, and exited
        self.outwaited: list[Injection] = []  # the delays that the program waited for, or would have
        self.missed: list[Injection] = []  # the hits whose pause, turn or change of a file did not come
        self.trimmed: set[str] = set()  # the tables that got more ids than their window holds
        self.has_remote_change = False  # a replica that lags was chosen to execute a change with ON CLUSTER
        self.no_failover = ""  # why the load balancer stayed on its replica after a fault
        self.started = 0.0  # the time.monotonic() of the program's first start
        self.definitions: list[Facts] = []  # of the tables and functions at the start of a run without faults
        self.initial: Definitions = {}  # the tables and views then
        self.before: Tables | None = None  # their rows too, with `StatementConditions.is_migration`
        self.samples: dict[str, LiveRows] = {}  # by each table of `OtherClientConditions.sampled`
        self.live_error = ""  # why the last attempt of the live insert failed
        self.skipped_waits: list[Hit] = []  # those that did not wait for the next second
        self.has_left_early = False  # the program gave up on a request while its fault waited for the next second
        self.unseen: Hit | None = None  # a fault whose client had already timed out
        self.could_fail_over = False  # at a request that outlasted its client
        self.could_resume = False  # a person has repeated statements of a failed file, and could have continued it
        self.traffic = Traffic()
        self.first_part = 0  # the number of statements before --more-input ran
        self.waited_since = 0.0  # the time.monotonic() from which a daemon only waited for missing rows
        self.missing_rows = 0  # the usual rows that were not acknowledged in the end
        self.vocabulary = vocabulary

    def add(self, replica: str, sql: str, sender: Sender = Sender.PROGRAM) -> Statement:
        number = len(self.statements) + 1
        statement = Statement(number, replica, _without_comments(sql), sender=sender, start=self.restarts)
        statement.shape = self._shape(statement)
        self.statements.append(statement)
        return statement

    def add_exit(self) -> None:
        """Call when the program has exited with an error."""
        self.exits.append(len(self.hits))
        sent = [statement for statement in self.statements if statement.start == self.restarts]
        failures = {(statement.fault, statement.shape) for statement in sent if statement.error}
        if len(failures) == 1 and sent[-1].error:
            self.fatal |= failures

    def add_step(
        self,
        statement: Statement,
        source: str,
        target: str,
        text: str,
        kind: str = "request",
        insert: Attempt | None = None,
    ) -> None:
        if statement.sender and source == PROGRAM:
            text = f"{statement.sender}: {text}"
        self.steps.append(Step(source, target, text, kind, insert.number if insert else 0, statement.number))

    def keep_common_words(self, other: History) -> None:
        """Compute the shapes of both runs again from the words that occur in both."""
        ours, theirs = (
            {word for each in run.statements for word in _WORD.findall(each.without_literals)}
            for run in (self, other)
        )
        self.vocabulary = other.vocabulary = ours & theirs
        for statement in (*self.statements, *other.statements):
            statement.shape = self._shape(statement)

    def commands(self) -> Iterator[Command]:
        return (command for statement in self.statements for command in statement.commands)

    def origins(self, statements: int | None = None) -> dict[str, str]:
        """Map each name to the one that its table had at the start, after all statements or the first so many."""
        origins = {name: name for name in self.initial}
        for statement in self.statements[:statements]:
            for old, new, _ in statement.renames():
                origins[old], origins[new] = origins.get(new, ""), origins.get(old, "")
        return {name: origin for name, origin in origins.items() if origin}

    def last_refusal(self) -> str:
        """Return the name of the last error that no fault caused."""
        return next((statement.error for statement in reversed(self.statements) if statement.refusal), "")

    def is_concurrent(self) -> bool:
        return bool(overlapping(self.statements))

    def rest_of_second(self) -> float:
        """Return the time until the next second if a write has run in this one. A failed one has had its own wait."""
        now, elapsed = time.monotonic(), time.time() % 1
        writes = (sent for sent in reversed(self.statements) if not (sent.is_read or (sent.fault and sent.error)))
        return 1 - elapsed if any(now - (write.ended or now) <= elapsed for write in writes) else 0.0

    def pauses(self) -> dict[tuple[str, int], float]:
        """Return the seconds from the end of each statement to the next one, by shape and occurrence."""
        return {
            (statement.shape, occurrence): following.started - statement.ended
            for (statement, occurrence), (following, _) in pairwise(self.occurrences())
            if statement.ended is not None
        }

    def may_be_stale(self) -> bool:
        """Return True if lag may have changed what a statement did, so that a run without lag can end differently."""
        if any(failed.is_interrupted and then.sql != failed.sql for failed, then in pairwise(self.statements)):
            return True
        refusals = {statement.error for statement in self.statements if statement.refusal} - ABOUT_REQUESTS
        if not any(statement.is_distributed_ddl or statement.is_logged_ddl for statement in self.statements):
            refusals -= _ABOUT_EXISTENCE
        return bool(refusals) or any(statement.stale or statement.has_subquery for statement in self.statements)

    def uses_one_server(self) -> bool:
        """Return True if no statement can have noticed how far the other servers lag."""
        servers: set[str] = set()
        for statement in self.statements:
            if statement.has_subquery or statement.inspects or (statement.reads and not statement.read_on):
                return False
            servers |= {statement.replica, *statement.servers, *statement.read_on}
        return len(servers) == 1 and not any(attempt.has_quorum or attempt.routes for attempt in self.attempts)

    def can_notice_lag(self) -> bool:
        """Return True if it matters which server gets a statement, even if none was stale in this run."""
        later = self.statements[self.attempts[0].statement :] if self.attempts else self.statements
        only_inserts = all(sent.kind in (Kind.INSERT, Kind.READ, Kind.NONE) and not sent.sees_data for sent in later)
        return not self.uses_one_server() and (self.may_be_stale() or not only_inserts)

    def has_resumed(self) -> bool:
        """Return True if the last start has left out or changed a write of an earlier one."""
        writes = [statement for statement in self.statements if not statement.is_read]
        repeated = {write.usual_number for write in writes if write.start == self.restarts} - {0}
        return any(write.usual_number not in repeated for write in writes if write.start < self.restarts)

    def meets_unfinished_mutation(self) -> bool:
        """Return True if the program has killed a mutation, or read a table that lacked one."""
        missing = (write for read in self.statements for writes in read.stale.values() for write in writes)
        is_read = any(isinstance(write.last_command, Mutate) for write in missing)
        return is_read or any(isinstance(command, KillMutation) for command in self.commands())

    def reordered(self) -> Statement | None:
        """Return the first read with reversed ties, preferably one without any ORDER BY."""
        reads = (statement for statement in self.statements if statement.is_reordered)
        return min(reads, key=lambda read: read.facts.has_order_by, default=None)

    def refused_rewrite(self) -> Statement | None:
        """Return the first rewritten query that failed by itself. With throwIf, the program asks for that."""
        refused = (statement for statement in self.statements if statement.is_rewritten and statement.refusal)
        return next((statement for statement in refused if "THROW_IF" not in statement.error), None)

    def occurrences(self) -> Iterator[tuple[Statement, int]]:
        """Yield each statement with its number among those of its shape."""
        counts: Counter[str] = Counter()
        for each in self.statements:
            counts[each.shape] += 1
            yield each, counts[each.shape]

    def reading_connections(self) -> list[int]:
        """Return the connections whose reads follow a write.

        Beyond `MOST_ISOLATED`, return only the first and the last of those that are alike: their reads have the same
        shape and setting, and follow the same shapes on that connection, both in all and since the last write.
        """
        alike: dict[object, list[int]] = {}
        sent: dict[int, dict[str, int]] = {}  # the last statement of each shape, by connection
        last_write = 0
        for statement in self.statements:
            earlier = sent.setdefault(statement.connection, {})
            is_reading = statement.reads or statement.local_reads or statement.reads_catalog
            if last_write and statement.connection and is_reading:
                context = frozenset((shape, number >= last_write) for shape, number in earlier.items())
                alike.setdefault((statement.shape, statement.is_sequential, context), []).append(statement.connection)
            earlier[statement.shape] = statement.number
            if not statement.is_read and statement.kind is not Kind.SYSTEM:
                last_write = statement.number
        if len(connections := set[int]().union(*alike.values())) <= MOST_ISOLATED:
            return sorted(connections)
        return sorted({number for numbers in alike.values() for number in (numbers[0], numbers[-1])})

    def late_writes(self) -> list[int]:
        """Return the `write_numbers` of the writes before the last stale read, if there are several.

        Beyond `MOST_LATE_WRITES`, return only the first and the last of each shape.
        """
        last_read = max((read.number for read in self.statements if read.stale), default=1)
        writes = [write for write in self.statements[: last_read - 1] if write.write_numbers]
        if len(writes) > MOST_LATE_WRITES:
            first = {write.shape: write for write in reversed(writes)}
            last = {write.shape: write for write in writes}
            writes = [*first.values(), *last.values()]
        numbers = {number for write in writes for number in write.write_numbers.values()}
        return sorted(numbers) if len(numbers) > 1 else []

    def only_created(self) -> set[str]:
        """Return the tables and views that no statement needs by name, such as a materialized view and its target."""
        names = {command.table for command in self.commands() if isinstance(command, Definition)}
        for statement in self.statements:
            only_defines = all(isinstance(command, Definition | DropTable) for command in statement.commands)
            if statement.attempts or statement.reads or not only_defines:
                names -= statement.facts.table_names
        return names

    def only_defines(self) -> bool:
        return all(statement.only_defines for statement in self.statements)

    def is_within_additions(self, statement: Statement) -> bool:
        """Return True if neither this statement nor the next removes anything.

        The state between them then has a part of what the state after both has, and nothing else.
        """
        following = self.statements[statement.number : statement.number + 1]
        return statement.removes_nothing and any(each.removes_nothing for each in following)

    def uses_rows_after(self, statement: Statement) -> bool:
        return any(each.reads or each.attempts or each.is_mutation for each in self.statements[statement.number :])

    def statement_of(self, attempt: Attempt) -> Statement:
        return self.statements[attempt.statement - 1]

    def repetitions(self, statement: Statement) -> list[Statement]:
        """Return the later statements of the same shape."""
        return [each for each in self.statements[statement.number :] if each.shape == statement.shape]

    def _shape(self, statement: Statement) -> str:
        return sys.intern(_LITERALS.sub("?", _WORD.sub(self._kept, statement.without_literals)))

    def _kept(self, word: re.Match[str]) -> str:
        """A word with a digit, such as the minute in a table's name, may change after the runs without faults."""
        is_known = self.vocabulary is None or word[0] in self.vocabulary
        return word[0] if is_known and word[0].isalpha() else "?"
