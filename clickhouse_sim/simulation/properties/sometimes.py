"""Coverage counters: states that some simulation must reach (Antithesis calls them sometimes assertions).

A batch in which no commit was uncertain has not tested that case. The counts come from messages, responses,
transactions, faults and the final part logs, not from instrumenting the code under test.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator

from clickhouse_sim.simulation.model.names import Names
from clickhouse_sim.simulation.model.places import ID_DIRECTORIES, entry_of, place
from clickhouse_sim.simulation.world.events import Kind
from coordinator.clients.delivery import Message
from coordinator.clients.local_service import Exchange
from coordinator.core import requests as ask
from coordinator.core.codes import ErrorCode
from coordinator.core.processor import Transaction
from coordinator.core.tree import DataSet, NodeCreated, NodeDeleted
from replica.api.commands import BlockOutcome, InsertOptions, InsertStatus
from replica.api.errors import InsertWasDeduplicated
from replica.protocol.log_entry import EntryType, LogEntry
from replica.protocol.part_name import PartName
from replica.protocol.znodes import TableZnodes
from replica.replication.keeper.session import SESSIONS_PATH
from replica.replication.quorum.status import QuorumStatus
from replica.storage.telemetry.part_log import PartEvent, PartEventType

NAMES = Names()
ALLOCATION_CONFLICT = NAMES.add("duplicate found at allocation")
COMMIT_CONFLICT = NAMES.add("duplicate found at commit")
DUPLICATE = NAMES.add("an insert was deduplicated")
WENT_TOGETHER = NAMES.add("asynchronous inserts were batched")
REQUEST_LOST = NAMES.add("a commit request was lost")
REPLY_LOST = NAMES.add("a commit was applied and its reply lost")
UNCERTAIN = NAMES.add("an insert left an uncertain part")
CANCELLED = NAMES.add("an insert lost its block number lock")
GAP = NAMES.add("a block number was released unused")
ZOMBIE = NAMES.add("an old session's late multi was rejected")
RESUMED_DEAD = NAMES.add("a session expired during a pause")
COLLISION = NAMES.add("two leaders raced to assign a merge")
COVERED = NAMES.add("a covering part completed an entry")
MERGE_FETCHED = NAMES.add("a merged part was fetched")
FETCHED_AGAIN = NAMES.add("a broken or missing part was refetched")
LOST = NAMES.add("a replica was marked as lost")
CLONED = NAMES.add("a lost replica cloned another one")
LEFT = NAMES.add("a replica left the table")
GIVEN_UP = NAMES.add("a part was lost on all replicas")
TRIMMED = NAMES.add("the log was trimmed")
FORGOTTEN = NAMES.add("a deduplication id was evicted")
QUORUM_LATE = NAMES.add("a quorum was reached late")
QUORUM_FAILED = NAMES.add("a part failed its quorum")
QUORUM_UNREACHABLE = NAMES.add("too few live replicas for a quorum")
QUORUM_HOPELESS = NAMES.add("replica loss ended a quorum wait")
QUORUM_PENDING = NAMES.add("a retry found a pending quorum")
QUORUM_KEPT = NAMES.add("a part returned before its quorum failed")
BACK_AFTER_FAILURE = NAMES.add("a failed quorum insert was retried")

_COMMIT = (ask.Create, ask.Delete)
# Of a quorum: longer than any insert of the workload waits for it.
_LATE_MS = 5000
_FEW = "too few others are left"
_SHOWN = "The part is visible"


class Sometimes:
    """Counts for one table; it only listens."""

    def __init__(self, table: TableZnodes) -> None:
        self._table = table
        self._counts: Counter[str] = Counter()
        self._multis: dict[tuple[int, int], ask.Multi] = {}
        self._clients: dict[int, str] = {}
        self._paused: dict[str, bool] = {}
        self._stored: dict[str, str] = {}
        self.begin()

    def begin(self) -> None:
        """Follow a table that does not exist yet, from here on."""
        self._is_there = True
        self._queued: dict[tuple[str, str], LogEntry] = {}
        self._registered: dict[str, set[PartName]] = {}
        self._lost: set[str] = set()
        self._pending: dict[str, tuple[PartName, int]] = {}
        self._parts_of_ids: dict[str, str] = {}
        self._failed_ids: set[str] = set()

    def pause(self) -> None:
        """Until `begin` the table's znodes are removed, which says nothing of any state."""
        self._is_there = False

    @property
    def counts(self) -> dict[str, int]:
        """Return how often each state was reached, including 0."""
        return {name: self._counts[name] for name in NAMES}

    # --- messages ----------------------------------------------------------------------------------------------

    def hear(self, exchange: Exchange) -> None:
        """Fits `World.listen`."""
        match exchange.message:
            case ask.Reply(_, _, body):
                if isinstance(body, ask.MultiRefused):
                    self._refused(self._multis.pop((exchange.session_id, exchange.xid)), body)
            case ask.Multi() as multi:
                self._multis[exchange.session_id, exchange.xid] = multi
            case int() if exchange.what == "opened":
                self._clients[exchange.session_id] = exchange.client
            case None if exchange.what == "expired":
                client = self._clients.get(exchange.session_id, "")
                if client in self._paused:
                    self._paused[client] = True

    def _refused(self, multi: ask.Multi, refused: ask.MultiRefused) -> None:
        operation = multi.operations[refused.index]
        self._met(operation.path)
        self._counts[QUORUM_KEPT] += isinstance(operation, ask.Check | ask.CheckNotExists) and any(
            isinstance(each, ask.Create) and place(self._table, each.path)[:2] == ("quorum", "failed_parts")
            for each in multi.operations
        )
        match operation, place(self._table, operation.path), refused.code:
            case ask.CheckNotExists(), [directory, _], _ if directory in ID_DIRECTORIES:
                self._counts[ALLOCATION_CONFLICT] += 1
            case ask.Create(), [directory, _], ErrorCode.NODE_EXISTS if directory in ID_DIRECTORIES:
                self._counts[COMMIT_CONFLICT] += 1
            case ask.Delete(), ["block_numbers", _, _], ErrorCode.NO_NODE:
                self._counts[CANCELLED] += 1
            case ask.SetData(), ["log"], ErrorCode.BAD_VERSION:
                self._counts[COLLISION] += 1
            case ask.Check(), _, ErrorCode.BAD_VERSION if operation.path.startswith(SESSIONS_PATH):
                self._counts[ZOMBIE] += 1

    def _met(self, path: str) -> None:
        """Count a multi that failed on this path, if it is the id of a part whose quorum is pending."""
        pending = {str(part) for part, _ in self._pending.values()}
        self._counts[QUORUM_PENDING] += self._parts_of_ids.get(path) in pending

    # --- answers -------------------------------------------------------------------------------------------------

    def answered(self, options: InsertOptions, outcome: BlockOutcome) -> None:
        """Record an outcome. A part that was stored under two ids held two inserts."""
        for part in outcome.parts:
            if options.async_insert and part.status is InsertStatus.STORED and part.block_id:
                first = self._stored.setdefault(part.part_name, part.block_id)
                self._counts[WENT_TOGETHER] += part.block_id != first
            self._counts[QUORUM_HOPELESS] += part.status is InsertStatus.UNKNOWN and _FEW in part.error
            self._counts[UNCERTAIN] += part.status is InsertStatus.UNKNOWN and _SHOWN in part.error

    # --- faults --------------------------------------------------------------------------------------------------

    def see(self, who: str, what: str, kind: Kind) -> None:
        """Fits `Trace.listeners`."""
        match kind:
            case Kind.PAUSE:
                self._paused[who] = False
            case Kind.RESUMES:
                self._counts[RESUMED_DEAD] += self._paused.pop(who, False)
            case Kind.CRASH | Kind.POWER_LOSS:
                self._paused.pop(who, None)

    def sent(self, message: Message, is_lost: bool) -> None:
        """Count a lost commit. Fits `Network.on_multi`."""
        if not is_lost or not isinstance(message.about, ask.Multi):
            return
        operations = message.about.operations
        if tuple(map(type, operations[:2])) != _COMMIT or not self._is_in_log(operations[0].path):
            return
        if not message.comes_back:
            self._counts[REQUEST_LOST] += 1
        elif (message.session_id, message.xid) in self._multis:  # a refused one has been removed
            self._counts[REPLY_LOST] += 1

    def _is_in_log(self, path: str) -> bool:
        return place(self._table, path)[:1] == ("log",)

    # --- transactions --------------------------------------------------------------------------------------------

    def follow(self, transaction: Transaction) -> None:
        """Fits `World.follow`."""
        if not self._is_there:
            return
        writes_log = any(
            isinstance(change, NodeCreated) and self._is_in_log(change.path) for change in transaction.changes
        )
        fetches = set(self._fetches(transaction))
        self._follow_quorums(transaction)
        for change in transaction.changes:
            match place(self._table, getattr(change, "path", "")), change:
                case ["log", _], NodeDeleted():
                    self._counts[TRIMMED] += 1
                case ["block_numbers", _, _], NodeDeleted() if not writes_log:
                    self._counts[GAP] += 1
                case ["lost_part_count"], DataSet():
                    self._counts[GIVEN_UP] += 1
                case ["replicas", replica, "is_lost"], DataSet(data=data):
                    self._lost_or_cloned(replica, data == b"1")
                case ["replicas", replica], NodeDeleted():
                    self._left(replica)
                case ["replicas", replica, "parts", name], NodeCreated():
                    self._registered.setdefault(replica, set()).add(PartName.parse(name))
                case ["replicas", replica, "queue", name], NodeCreated(data=data):
                    if (entry := entry_of(data)) is not None:
                        self._queued[replica, name] = entry
                case ["replicas", replica, "parts", name], NodeDeleted():
                    self._registered[replica].discard(PartName.parse(name))
                    self._counts[FETCHED_AGAIN] += (replica, name) in fetches
                case ["replicas", replica, "queue", name], NodeDeleted():
                    self._done(replica, self._queued.pop((replica, name), None))

    def _follow_quorums(self, transaction: Transaction) -> None:
        ended: list[int] = []
        gone: list[str] = []
        failures = 0
        for change in transaction.changes:
            path = getattr(change, "path", "")
            match place(self._table, path), change:
                case ["quorum", "status"] | ["quorum", "parallel", _], NodeCreated(data=data):
                    self._pending[path] = QuorumStatus.parse(data or b"").part, transaction.time_ms
                case ["quorum", "status"] | ["quorum", "parallel", _], NodeDeleted():
                    ended.append(self._pending.pop(path)[1])
                case ["quorum", "failed_parts", _], NodeCreated():
                    failures += 1
                case [directory, _], NodeCreated(data=data) if directory in ID_DIRECTORIES:
                    self._parts_of_ids[path] = (data or b"").decode()
                    self._counts[BACK_AFTER_FAILURE] += path in self._failed_ids
                    self._failed_ids.discard(path)
                case [directory, _], NodeDeleted() if directory in ID_DIRECTORIES:
                    self._parts_of_ids.pop(path, None)
                    gone.append(path)
        self._counts[QUORUM_FAILED] += failures
        if failures:
            self._failed_ids.update(gone)
        else:
            self._counts[QUORUM_LATE] += sum(transaction.time_ms - begun > _LATE_MS for begun in ended)

    def _fetches(self, transaction: Transaction) -> Iterator[tuple[str, str]]:
        """Yield the replica and the part of each fetch that is queued without a log entry."""
        for change in transaction.changes:
            match place(self._table, getattr(change, "path", "")), change:
                case ["replicas", replica, "queue", _], NodeCreated(data=data):
                    entry = entry_of(data)
                    if entry is not None and entry.type is EntryType.GET_PART and not entry.source_replica:
                        yield replica, str(entry.new_part)

    def _lost_or_cloned(self, replica: str, is_lost: bool) -> None:
        """A replica that joins clones as well, but was not lost."""
        if is_lost:
            self._counts[LOST] += replica not in self._lost
            self._lost.add(replica)
        elif replica in self._lost:
            self._counts[CLONED] += 1
            self._lost.discard(replica)

    def _left(self, replica: str) -> None:
        """To be marked as lost was the first step of that, and the next one of its name is a new one."""
        self._counts[LEFT] += 1
        self._counts[LOST] -= replica in self._lost
        self._lost.discard(replica)

    def _done(self, replica: str, entry: LogEntry | None) -> None:
        if entry is None or entry.type is not EntryType.GET_PART or entry.new_part is None:
            return
        had = self._registered.get(replica, set())
        self._counts[COVERED] += entry.new_part not in had and any(part.contains(entry.new_part) for part in had)

    # --- in the end ------------------------------------------------------------------------------------------------

    def count_unreachable_quorums(self, unreachable: int) -> None:
        """Record how often inserts were refused for too few active replicas."""
        self._counts[QUORUM_UNREACHABLE] += unreachable

    def left_windows(self, ids: int) -> None:
        """Count the ids that were evicted because they had left their window."""
        self._counts[FORGOTTEN] += ids

    def read(self, part_log: Iterable[PartEvent]) -> None:
        """Record the events in a replica's part log since its start."""
        for event in part_log:
            match event.type:
                case PartEventType.NEW_PART:
                    self._counts[DUPLICATE] += event.error == InsertWasDeduplicated.code
                case PartEventType.DOWNLOAD_PART if not event.error:
                    self._counts[MERGE_FETCHED] += PartName.parse(event.part_name).level > 0
