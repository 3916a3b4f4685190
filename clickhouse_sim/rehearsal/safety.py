"""Whether steps are safe to run: they pass the rule of `chsim check`, and no run contradicts it.

The rule judges typed steps, so an operator's statements get their types here. One that has none, or that can act on
other tables, counts as able to change answers.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace

from clickhouse_sim.inspector.diagnosis.remedies.rule import Review
from clickhouse_sim.inspector.diagnosis.remedies.steps import STARTS, Effect, Step, Type
from clickhouse_sim.inspector.model.database_servers import may_replicate_ddl
from clickhouse_sim.inspector.model.table import Table
from clickhouse_sim.inspector.sources.discovery import TableName
from clickhouse_sim.sql.session.session import Session
from clickhouse_sim.sql.statements.alter.mutations import KillMutations
from clickhouse_sim.sql.statements.parse import Statement, parse_script
from clickhouse_sim.sql.statements.show.show import Question
from replica.api import commands
from replica.api.errors import ClickHouseError
from replica.protocol.plurals import listed

_QUIET = (Effect.NONE, Effect.FREES_NAME, Effect.JOINS, Effect.UNBLOCKS, Effect.RESUMES, Effect.MERGES)
_TYPES: dict[type, Type] = {
    commands.SyncReplica: Type.SYNC_REPLICA,
    commands.RestartReplica: Type.RESTART_REPLICA,
    commands.RestoreReplica: Type.RESTORE_REPLICA,
    commands.CreateTable: Type.CREATE_TABLE,
}


@dataclass(frozen=True, slots=True)
class Safety:
    """`is_safe` is None if it is unknown, and `reasons` say why."""

    is_safe: bool | None = None
    reasons: Sequence[str] = ()


def objections(review: Review) -> list[str]:
    """Return a sentence for each reason why the steps would be no first choice."""
    found = [*review.losses, *review.repeats]
    if review.decisions:
        subject = f"Step{'s' if review.decisions[1:] else ''} {listed(review.decisions)}"
        found.append(f"{subject} can change the answers of queries, in ways that a rehearsal does not show.")
    return found + [f"The steps can let this run: {command.text}" for command in review.commands]


def needs_runs(step: Step) -> bool:
    """Whether the step relies on the copies of parts, whose files the rule has not read."""
    return step.effect not in _QUIET or step.type in (Type.KILL_MUTATION, Type.DELETE_QUEUE_ENTRY)


def statements_of(step: Step, database: str) -> list[Statement] | None:
    """Return the parsed statements, or None if the model ignores or lacks them, or they run on other servers too."""
    try:
        script = parse_script(step.value, replace(Session().context, database=database))
    except ClickHouseError:
        return None
    if any(parsed.on_cluster or not parsed.steps for parsed in script):
        return None
    return [statement for parsed in script for statement in parsed.steps]


def typed(step: Step, table: Table, name: TableName, printed: Collection[Step]) -> Step:
    """Return an operator's statement as a step of its type. It may be one that `chsim check` has `printed`."""
    if step.type is not Type.STATEMENT:
        return step
    if same := next((other for other in printed if other.value == step.value), None):
        return replace(same, replica=step.replica)
    name = next((each.table_name for each in table.replicas if each.name == step.replica), None) or name
    match statements_of(step, name[0]):
        case [statement] if found := _step_of(statement, table, name):
            return replace(found, replica=step.replica, table=name, written=step.value)
    return step


def _step_of(statement: Statement, table: Table, name: TableName) -> Step | None:
    if isinstance(statement, commands.CheckTable):  # it detaches broken parts
        return None
    if isinstance(statement, Question):
        return Step(Type.QUERY)
    if isinstance(statement, KillMutations):
        return _kill(statement, table, name)
    if isinstance(statement, commands.DropReplica) and statement.zookeeper_path.rstrip("/") == table.path:
        return Step(Type.DROP_REPLICA_AT_PATH, name=statement.replica, path=table.path)
    if (getattr(statement, "database", ""), getattr(statement, "table", "")) != name:
        return None
    match statement:
        case commands.SwitchAction(action=action, stop=stop):
            return Step(Type.STOP_ACTION if stop else STARTS.get(action, Type.STATEMENT))
        case commands.DropReplica(replica=replica):
            return Step(Type.DROP_REPLICA, name=replica)
        case commands.DetachTable() if not may_replicate_ddl(table.snapshot, name[0]):
            return Step(Type.DETACH_TABLE)
        case commands.AttachTable(as_replicated=None):
            return Step(Type.ATTACH_TABLE)
        case commands.CreateTable(or_replace=True):
            return None
        case commands.AlterSettings(modified=modified, reset=reset):
            steps = (Step(Type.MODIFY_SETTING, name=setting) for setting in (*modified, *reset))
            return max(steps, key=lambda each: each.effect.value, default=None)
    return Step(_TYPES[type(statement)]) if type(statement) in _TYPES else None


def _kill(statement: KillMutations, table: Table, name: TableName) -> Step | None:
    """Return the step for a KILL MUTATION that names this table. Any other may kill mutations of other tables."""
    given = statement.equalities
    if given is None or statement.of_moves or (given.get("database"), given.get("table")) != name:
        return None
    only = table.mutations[0].id if len(table.mutations) == 1 else ""
    return Step(Type.KILL_MUTATION, name=given.get("mutation_id", only))
