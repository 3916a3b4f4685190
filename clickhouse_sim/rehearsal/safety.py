"""Decide whether steps are safe to run: whether they lose and duplicate no row, cure or not.

There are two proofs. The steps are all of a kind that cannot change rows, such as SYSTEM START FETCHES. Or the model
has reproduced the incident, and the steps harm no row in any run. Neither proof covers what a rehearsal does not
load: other tables, the values in the rows, and most table settings. A step that depends on those is not called safe.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, field, replace

from clickhouse_sim.inspector.diagnosis.remedies.steps import Action, Step
from clickhouse_sim.inspector.diagnosis.waits.waits import Waits
from clickhouse_sim.inspector.model.database_servers import may_replicate_ddl
from clickhouse_sim.inspector.model.table import Table
from clickhouse_sim.rehearsal.blocks import inserts_with_reused_numbers
from clickhouse_sim.sql.mutations import KillMutations
from clickhouse_sim.sql.optimize import Optimization
from clickhouse_sim.sql.session import Session
from clickhouse_sim.sql.show import Question
from clickhouse_sim.sql.statements import Statement, parse_script
from replica.api import commands
from replica.api.errors import ClickHouseError
from replica.protocol.plurals import listed
from replica.protocol.quoting import string_literal

_OUTSIDE_CAUSES = ("disk-full", "permission-denied", "source-unreachable", "zookeeper-unreachable")
# These settings decide when and where work runs, but not which rows it keeps.
_PACING_SETTING = re.compile(
    r"parts_to_(delay|throw)_insert|max_parts_in_total|max_replicated_\w+_in_queue|max_bytes_to_merge_\w+"
    r"|always_fetch_merged_part|prefer_fetch_merged_part_\w+|replicated_can_become_leader"
)
_TRANSFERS = (commands.Action.FETCHES, commands.Action.REPLICATED_SENDS)
_DELETING_MUTATION = re.compile(r"\b(DELETE|UPDATE|DROP|CLEAR|TTL)\b")


@dataclass(frozen=True, slots=True)
class Safety:
    """`is_safe` is None if it is unknown. `reasons` say why; for safe steps, what deletes rows on request."""

    is_safe: bool | None = None
    reasons: Sequence[str] = ()


@dataclass(slots=True)
class StepReview:
    """`objections` rule out both proofs. The first proof holds unless the steps `need_runs`."""

    objections: list[str] = field(default_factory=list)
    need_runs: bool = False


def statements_of(step: Step, database: str) -> list[Statement] | None:
    """Return the parsed statements, or None if the model ignores or lacks them, or they run on other servers too."""
    try:
        script = parse_script(step.value, replace(Session().context, database=database))
    except ClickHouseError:
        return None
    if any(parsed.on_cluster or not parsed.steps for parsed in script):
        return None
    return [statement for parsed in script for statement in parsed.steps]


def requested_deletions(waits: Waits) -> list[str]:
    """Name the pending work that deletes or overwrites rows because a user asked for that."""
    unfinished = (mutation for progress in waits.mutations.values() for mutation in progress.unfinished)
    found = {f"mutation {each.id}" for each in unfinished if _DELETING_MUTATION.search(each.entry.commands)}
    for replica in waits.table.replicas:
        if any(each.entry and each.entry.drop_range for each in (*replica.queue, *replica.uncopied)):
            found.add("a pending drop of parts")
    if _has_ttl(waits.table):
        found.add("the table's TTL")
    return sorted(found)


class TableReview:
    """Reads the steps for one table without running them. `proposed` are the steps that `chsim check` prints."""

    def __init__(self, waits: Waits, name: tuple[str, str], proposed: Collection[Step]) -> None:
        self._waits, self._table, self._name, self._proposed = waits, waits.table, name, proposed
        self._names = {name, *(replica.table_name for replica in waits.table.replicas)}
        self._servers = {replica.name: replica.server for replica in waits.table.replicas}

    def review(self, steps: Sequence[Step]) -> StepReview:
        review = StepReview(list(self._reused_names()))
        if self._table.gaps:
            review.objections.append("Some znodes cannot be read, so the work that is pending is not known.")
        numbers: dict[str, list[int]] = defaultdict(list)
        for number, step in enumerate(steps, 1):
            if objection := self._objection(step):
                numbers[objection].append(number)
            elif not self.is_inert(step):
                review.need_runs = True
        for objection, (first, *others) in numbers.items():
            also = f" The same holds for {'steps' if others[1:] else 'step'} {listed(others)}." if others else ""
            review.objections.append(f"Step {first} {objection}.{also}")
        return review

    def is_inert(self, step: Step) -> bool:
        """Return whether the step cannot change rows. A restart can, because it detaches unexpected parts."""
        if step.action is not Action.SQL:
            return step.action is Action.WAIT or (step.action is Action.REPAIR and step.target in _OUTSIDE_CAUSES)
        if step in self._proposed and step.value.startswith(("CREATE TABLE ", "CREATE DATABASE ")):
            return True
        inert = Question | commands.SwitchAction | commands.SyncReplica | commands.AlterSettings
        statements = statements_of(step, self._name[0])
        return statements is not None and all(isinstance(statement, inert) for statement in statements)

    def _reused_names(self) -> Iterator[str]:
        """A placeholder has the rows of its block numbers, so two parts of one name are taken to be equal."""
        if inserts_with_reused_numbers(self._table):
            yield "Some parts have the same block numbers and different rows, which the model cannot distinguish."
        counts: dict[object, int] = {}
        for server in filter(None, self._servers.values()):
            for part, row in server.active_parts.items():
                if counts.setdefault(part, row["rows"]) != row["rows"]:
                    yield f"The replicas have different rows in part {part}, which the model cannot distinguish."
                    return

    def _objection(self, step: Step) -> str:
        if step.action is Action.REPAIR and step.target == "detached-prefix":
            return "brings back a detached part, whose rows may be in the table under other block numbers"
        if step.action is Action.REPAIR and step.target not in (*_OUTSIDE_CAUSES, "table-definition"):
            return "is a repair whose effect on the rows is not known"
        if step.action is Action.SET_ZNODE and step.target.endswith("/force_restore_data"):
            server = self._servers.get(step.target.split("/")[-3])
            if not server or server.parts is None:
                return "detaches the parts that are not registered, and the parts on that server were not read"
        if step.action is not Action.SQL or (step in self._proposed and step.value.startswith("CREATE ")):
            return ""
        if (statements := statements_of(step, self._name[0])) is None:
            return "has ON CLUSTER, or is not simulated"
        return next(filter(None, (self._statement_objection(step, statement) for statement in statements)), "")

    def _statement_objection(self, step: Step, statement: Statement) -> str:
        if not self._stays_in_table(step, statement):
            return f"can act on other tables than {'.'.join(self._name)}, which are not rehearsed"
        is_replicated_ddl = may_replicate_ddl(self._table.snapshot, self._name[0])
        server = self._servers.get(step.replica)
        match statement:
            case commands.CheckTable():
                return "can detach parts, and is not simulated"
            case commands.AlterTable() | commands.Mutate():
                return "depends on the values in the rows, which a snapshot does not have"
            case Optimization() if self._merges_delete():
                return "merges parts, and the table's engine or TTL then deletes rows"
            case commands.DropTable() | commands.DetachTable() if is_replicated_ddl:
                return "acts on every server if the database is Replicated"
            case commands.DropTable() | commands.DropDetached() if not server or server.detached != []:
                return f"deletes parts in detached/ on {step.replica}, whose rows may have no other copy"
            case commands.AlterSettings() if not all(map(_PACING_SETTING.fullmatch, _settings(statement))):
                return "changes a setting whose effect on the rows is not simulated"
        return self._resumed_deletion(statement)

    def _stays_in_table(self, step: Step, statement: Statement) -> bool:
        match statement:
            case KillMutations():
                words = re.sub(r"\s+", " ", step.value)
                database, table = map(string_literal, self._name)
                is_named = f"database = {database}" in words and f"table = {table}" in words
                return (is_named or step in self._proposed) and not re.search(r"\b(OR|NOT)\b", words, re.I)
            case commands.DropReplica(zookeeper_path=path) if path:
                return path.rstrip("/") == self._table.path
            case Optimization(command=command):
                return (command.database, command.table) in self._names
        name = getattr(statement, "database", ""), getattr(statement, "table", "")
        return name in self._names or isinstance(statement, Question)

    def _merges_delete(self) -> bool:
        return _has_ttl(self._table) or bool(re.search(r"^mode: [1-9]", self._table.node("metadata").text, re.M))

    def _resumed_deletion(self, statement: Statement) -> str:
        """An operator may have stopped merges or the queue in order to hold back a wrong DELETE."""
        match statement:
            case commands.SwitchAction(action=action, stop=False) if action not in _TRANSFERS:
                pass
            case commands.AlterSettings() if any(name.endswith("_in_queue") for name in _settings(statement)):
                pass
            case _:
                return ""
        if deletions := requested_deletions(self._waits):
            return f"resumes work that deletes or changes rows, and may be held back on purpose: {listed(deletions)}"
        return ""


def _has_ttl(table: Table) -> bool:
    return bool(re.search(r"^ttl: \S|\tTTL ", table.node("metadata").text + table.node("columns").text, re.M))


def _settings(statement: commands.AlterSettings) -> list[str]:
    return [*statement.modified, *statement.reset]
