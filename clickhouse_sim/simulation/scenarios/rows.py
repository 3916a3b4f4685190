"""Finds the step at which a row of any table of a scenario is lost or duplicated.

It keeps the clients' blocks and the servers' answers in a `Ledger` for each table, and compares that with the disks.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Hashable, Iterator
from dataclasses import asdict, dataclass, field
from functools import reduce
from operator import or_
from typing import NamedTuple

from clickhouse_sim.simulation.frames.frame import RowCheck
from clickhouse_sim.simulation.harness.cluster import SimulatedCluster
from clickhouse_sim.simulation.scenarios.ledger import Answer, Block, Ledger, Row
from clickhouse_sim.simulation.scenarios.sql import SentBlock
from clickhouse_sim.simulation.scenarios.stored_rows import Name, Seen, StoredRows
from clickhouse_sim.simulation.world.peers import table_to_bytes
from replica.api import commands
from replica.api.commands import BlockOutcome, Command, CreateTable, InsertStatus, RowSource, ViewOutcome
from replica.api.errors import ClickHouseError
from replica.protocol.part_name import PartName
from replica.protocol.plurals import counted
from replica.protocol.quoting import abbreviated, backquote_if_needed
from replica.protocol.znodes import TableZnodes
from replica.replication.state.stored_table import StoredTable
from replica.schema import TableSchema, conform
from replica.server.service.registry import DEFAULT_DATABASE

MOST_ROWS = 10_000

_FROM_ELSEWHERE = "it also gets rows through another table"


class Alarm(NamedTuple):
    """`problem` is `lost` or `duplicated`. `amount` counts the rows, or the parts where rows are not checked."""

    problem: str
    amount: int
    text: str


@dataclass(slots=True)
class _Table:
    """The tables of one name, and those of other names that share their log. `seen` is by server and name."""

    label: str
    ledger: Ledger = field(default_factory=Ledger)
    seen: dict[tuple[str, Name], Seen] = field(default_factory=dict)
    attempts: dict[tuple[str, int], tuple[Hashable, str]] = field(default_factory=dict)  # latest key and client
    unchanged: dict[Hashable, Block] = field(default_factory=dict)  # since the statement's previous attempt
    schema: TableSchema | None = None
    is_view_target: bool = False
    view_parts: set[tuple[str, PartName]] = field(default_factory=set)  # in the ledger, with their logs
    why_not_checked: str = ""
    compared: object = None  # what `alarms` and `doubt` were computed from
    alarms: list[Alarm] = field(default_factory=list)
    doubt: str = ""


class RowChecker:
    """`unexpected` has the alarms that no line of the scenario has expected yet.

    `definitions` has every table with parts that a server has had, and `replicated` the znodes of those with a log.
    """

    def __init__(self, cluster: Callable[[], SimulatedCluster]) -> None:
        self.definitions: dict[Name, CreateTable] = {}
        self.replicated: dict[Name, TableZnodes] = {}
        self.unexpected: list[Alarm] = []
        self._cluster = cluster
        self._tables: dict[Name, _Table] = {}
        self._targets: dict[tuple[str, Name], Name] = {}  # by server, for an answer that outlives it
        self._stored = StoredRows(cluster)

    # --- what clients send, and what they are told -----------------------------------------------------------

    def executing(self, command: Command) -> None:
        if _may_change_rows(command):
            self._look()
            for table in self._named_by(command):
                table.why_not_checked = "a statement may have added, changed or removed some"
        elif isinstance(command, CreateTable) and self._is_dropped(name := (command.database, command.table)):
            del self._tables[name]
        if isinstance(command, commands.CreateView) and command.target_table:
            self._table((command.target_database, command.target_table)).is_view_target = True

    def sent(self, sent: SentBlock) -> None:
        self._look()
        table, key = self._receiver(sent), _retry_key(sent)
        previous = table.attempts.get((sent.statement, sent.number))
        table.attempts[sent.statement, sent.number] = key, sent.client
        if table.why_not_checked or table.schema is None or key in table.ledger.sent:
            return
        if sent.block.num_rows + sum(block.size for block in table.ledger.sent.values()) > MOST_ROWS:
            table.why_not_checked = f"it has more than {MOST_ROWS:,}"
            return
        stored = [name for name in sent.block.column_names if name in table.schema.stored]
        try:
            table.ledger.sent[key] = Block(conform(sent.block.select(stored), table.schema))
        except ClickHouseError:  # the server will refuse it too
            return
        if sent.statement and previous and previous[0] in table.ledger.sent:
            _note_new_values(table, sent, key, *previous)

    def answered(self, sent: SentBlock, outcome: BlockOutcome) -> None:
        if outcome.failure() is not None:
            return
        self._look()
        table, key = self._receiver(sent), _retry_key(sent)
        if block := table.ledger.sent.get(key):
            answer = _answer(outcome)
            # With a token, the rows of an earlier attempt stand in for those with new values.
            table.ledger.acknowledged[key, answer] = (
                block if answer is Answer.STORED else table.unchanged.get(key, block)
            )
        elif not table.why_not_checked and table.seen:
            table.why_not_checked = "the server has converted some"
        for view in outcome.views:
            self._answered_for_view(sent, view)

    def _answered_for_view(self, sent: SentBlock, view: ViewOutcome) -> None:
        """No client has sent a view's rows, so they are read from the parts that the server names."""
        names = [name for name in self._tables if ".".join(name) == view.table]
        if not names:
            return
        table = self._tables[names[0]]
        table.is_view_target = True
        for part in view.parts:
            if table.why_not_checked or not part.rows:
                continue
            holders, name = self._stored.holders(table.seen), PartName.try_parse(part.part_name)
            log = next((each.log for each in holders if each.server == (part.server or sent.replica)), "")
            if (log, name) in table.view_parts:
                continue
            block = next((each.parts[name] for each in holders if each.log == log and name in each.parts), None)
            if name is None or block is None:
                table.why_not_checked = _FROM_ELSEWHERE
                continue
            table.view_parts.add((log, name))
            key = _retry_key(sent), view.views, log, part.partition_id
            table.ledger.acknowledged.setdefault((key, Answer.STORED), block)

    def _table(self, name: Name) -> _Table:
        if name not in self._tables:
            self._tables[name] = _Table(table_label(name))
        return self._tables[name]

    def _receiver(self, sent: SentBlock) -> _Table:
        """Return the table that stores the rows, if the named one passes them on unchanged."""
        cluster, name = self._cluster(), sent.table
        if sent.replica in cluster.world.running:
            definition = cluster.server(sent.replica).views.find(name)
            if isinstance(definition, commands.CreateDistributed | commands.CreateAlias | commands.CreateView):
                name = definition.target_database, definition.target_table
            self._targets[sent.replica, sent.table] = name
        return self._table(self._targets.get((sent.replica, sent.table), name))

    def _named_by(self, command: Command) -> list[_Table]:
        """Commands name their tables in many ways, so any equal word counts."""
        if isinstance(command, commands.DropDatabase):
            return [table for name, table in self._tables.items() if name[0] == command.database]
        words = set(_words(asdict(command)))
        return [table for name, table in self._tables.items() if set(name) <= words]

    def _is_dropped(self, name: Name) -> bool:
        if name not in self._tables or not self._tables[name].why_not_checked:
            return False
        return not self._stored.folders(self._tables[name].seen)

    # --- what the servers have -------------------------------------------------------------------------------

    def _look(self) -> None:
        cluster = self._cluster()
        for server in cluster.world.running:
            for stored in cluster.server(server).stored_tables():
                self._look_at(server, stored)

    def _look_at(self, server: str, stored: StoredTable) -> None:
        name, definition, seen = (stored.database, stored.name), stored.definition, self._stored.see(stored)
        if seen.znodes:
            if name not in self.replicated:
                self._share_log(name, seen.znodes)
            self.replicated[name] = seen.znodes
        self.definitions[name] = definition
        table = self._table(name)
        table.seen[server, name], table.schema = seen, stored.structure.schema
        if definition.merging_mode or definition.ttl or any(column.ttl for column in definition.columns):
            table.why_not_checked = "its merges change them"
        elif sum(part.rows for part in stored.store.active_parts()) > MOST_ROWS:
            table.why_not_checked = f"it has more than {MOST_ROWS:,}"

    def _share_log(self, name: Name, znodes: TableZnodes) -> None:
        """Replicas of one table may have different names, as after RENAME."""
        for other, known in self.replicated.items():
            if known == znodes and other in self._tables and not self._is_dropped(other):
                self._tables[name] = self._tables[other]

    # --- the result ------------------------------------------------------------------------------------------

    def check(self) -> list[Alarm]:
        """Return an alarm for the rows that are lost or duplicated now, but were not at the last call."""
        self._look()
        is_queued, new = self._stored.are_any_queued(), []
        for table in self._checked():
            ledger, lost_parts = table.ledger, self._stored.lost_parts(table.seen)
            state = self._stored.folders(table.seen), dict(table.seen), len(ledger.sent), len(ledger.acknowledged)
            if (compared := (*state, is_queued, lost_parts, table.why_not_checked)) != table.compared:
                before = {alarm.problem: alarm.amount for alarm in table.alarms}
                table.alarms, table.doubt = self._judge(table, is_queued, lost_parts)
                table.compared = compared
                new += [alarm for alarm in table.alarms if alarm.amount > before.get(alarm.problem, 0)]
        self.unexpected += new
        return new

    def alarms(self) -> list[Alarm]:
        """Return those that held at the last `check`."""
        return [alarm for table in self._checked() for alarm in table.alarms]

    def doubts(self) -> list[str]:
        """Return what the last `check` could not tell."""
        return [table.doubt for table in self._checked() if table.doubt]

    def summary(self, shown: Name) -> RowCheck:
        """Return the alarms of all tables, or else the state of the shown one."""
        if alarms := self.alarms():
            return RowCheck(" ".join(alarm.text for alarm in alarms), is_alarm=True)
        table = self._tables.get(shown)
        if table is None or not table.seen:
            return RowCheck()
        return RowCheck(table.doubt or f"No lost or duplicated rows in {table.label}.")

    def _checked(self) -> list[_Table]:
        return list({id(table): table for table in self._tables.values() if table.seen}.values())

    def _judge(self, table: _Table, is_queued: bool, lost_parts: int) -> tuple[list[Alarm], str]:
        """Return the table's alarms, and what is not known of it."""
        ledger, label, alarms = table.ledger, table.label, []
        holders = [] if table.why_not_checked else self._stored.holders(table.seen)
        if not table.is_view_target and not ledger.explains(holders):
            table.why_not_checked = _FROM_ELSEWHERE
        if table.why_not_checked:
            if lost_parts:
                text = f"LOST: {counted(lost_parts, 'part')} of {label}, which no replica had any more."
                alarms.append(Alarm("lost", lost_parts, text))
            return alarms, f"The rows of {label} are not checked, because {table.why_not_checked}."
        lost = ledger.missing(holders, (Answer.STORED, Answer.PRESENT) if is_queued else tuple(Answer))
        if lost:
            text = f"LOST: {_described(lost, label)}, acknowledged but on no replica's disk."
            alarms.append(Alarm("lost", lost.total(), text))
        if table.is_view_target:
            return alarms, f"Only lost rows are looked for in {label}, because a view fills it."
        if extra := ledger.duplicated(holders):
            rows = reduce(or_, extra.values())
            text = f"DUPLICATED: {_described(rows, label)}, on {', '.join(extra)}."
            alarms.append(Alarm("duplicated", rows.total(), text))
        if is_queued and (queued := ledger.missing(holders, [Answer.QUEUED])):
            return alarms, f"Acknowledged, but only queued so far: {_described(queued, label)}."
        return alarms, ""


def table_label(name: Name) -> str:
    """Return a table's name as SQL has it."""
    return ".".join(map(backquote_if_needed, name[1:] if name[0] == DEFAULT_DATABASE else name))


def _may_change_rows(command: Command) -> bool:
    if isinstance(command, commands.Definition):
        return command.or_replace
    if isinstance(command, commands.OptimizeTable):
        return command.deduplicate
    if isinstance(command, commands.RestoreReplica):  # it moves the parts through detached/
        return True
    return not isinstance(command, commands.SystemCommand | commands.AlterSettings | commands.CheckTable)


def _words(value: object) -> Iterator[str]:
    if isinstance(value, str):
        yield value
    elif isinstance(value, dict | list | tuple):
        for item in value.values() if isinstance(value, dict) else value:
            yield from _words(item)


def _retry_key(sent: SentBlock) -> Hashable:
    """A SELECT may copy the rows of an earlier insert, so only the same statement is its retry."""
    statement = "" if sent.options.row_source is RowSource.DATA else sent.statement
    return table_to_bytes(sent.block), sent.options.insert_deduplication_token, sent.number, statement


def _note_new_values(table: _Table, sent: SentBlock, key: Hashable, previous: Hashable, client: str) -> None:
    """The same statement has made other rows, as with `now()`. That is a retry if its client is still unanswered."""
    block, earlier = table.ledger.sent[key], table.ledger.sent[previous]
    unchanged = block.equal_part(earlier)
    if sent.options.row_source is not RowSource.DATA and not unchanged.columns:  # a SELECT has read other rows
        return
    table.unchanged[key] = unchanged
    if client == sent.client and not any((previous, answer) in table.ledger.acknowledged for answer in Answer):
        table.ledger.changed_retries[key] = unchanged


def _answer(outcome: BlockOutcome) -> Answer:
    if outcome.status is InsertStatus.QUEUED:
        return Answer.QUEUED
    if any(part.status is not InsertStatus.STORED or part.removed_rows for part in outcome.parts):
        return Answer.PRESENT
    return Answer.STORED


def _described(rows: Counter[Row], table: str) -> str:
    if not any(rows):  # no column tells them apart
        return f"{counted(rows.total(), 'row')} of {table}"
    example = abbreviated(f"({', '.join(min(rows))})", 60)
    if rows.total() == 1:
        return f"the row {example} of {table}"
    return f"{rows.total():,} rows of {table}, such as {example}"
