"""Explain wrong rows by a statement that is not idempotent and was executed twice, such as EXCHANGE or UPDATE."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import combinations

from clickhouse_sim.verify.history.attempts import Attempt
from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.history.statements import Statement
from clickhouse_sim.verify.judge.causes.remedies import (
    copy_once,
    start_over,
    subject,
)
from clickhouse_sim.verify.report import Cause
from replica.api.commands import (
    Command,
    CreateTable,
    DropPartition,
    DropTable,
    MovePartition,
    Mutate,
    RenameTable,
    ReplacePartition,
)


def repeated_statement(seen: Observation, clean: Observation, *, is_changed: bool) -> Cause | None:
    """Find a statement that is not idempotent and was executed twice. `is_changed` means rows with other values."""
    for first, _ in _executed_twice(seen, clean, is_refilled=False):
        if cause := _repeated(seen, first, is_changed=is_changed):
            return cause
    return None


def started_over(seen: Observation, clean: Observation) -> Cause | None:
    """Find a job that filled its staging table again after the rows had already reached their table."""
    for first, _ in _executed_twice(seen, clean, is_refilled=True):
        if any(isinstance(command, RenameTable) for command in first.commands):
            return Cause(
                "swapped-out-table",
                f"The run started over after {first.label} had been executed. Its repetition therefore "
                "swapped out the rows of the first attempt, not those from before the job.",
                "Drop the swapped-out table after the swap. To keep the old rows, copy them once before the job. "
                "If that table does not matter, name the others with --tables.",
            )
        if cause := _repeated(seen, first, is_changed=False):
            return cause
    return None


def repeated_swap(seen: Observation) -> tuple[Statement, Statement] | None:
    """Return the first swap that was executed twice on the same tables, and its repetition."""
    statements = seen.history.statements
    swaps = [sent for sent in statements if sent.is_swap and sent.commands and not sent.refusal]
    for first, again in combinations(swaps, 2):
        between, tables = statements[first.number : again.number], list(map(".".join, first.facts.tables))
        if first.sql == again.sql and not any(_renews(sent, table) for sent in between for table in tables):
            return first, again
    return None


def _creates(statement: Statement) -> bool:
    return any(isinstance(command, CreateTable) for command in statement.commands)


def _renews(statement: Statement, table: str) -> bool:
    """CREATE OR REPLACE … AS SELECT fills a table of another name, and swaps it in."""
    is_swapped_in = _creates(statement) and any(table in _tables_of(command) for command in statement.commands)
    return is_swapped_in or statement.empties(table)


def updated_own_rows(seen: Observation, clean: Observation, table: str) -> Cause | None:
    """Find an UPDATE whose repetition also reached the rows that the first attempt had inserted after it."""
    deduplicated = {name for attempt in seen.attempts for name, _ in attempt.deduplicated()}
    names = [name for name in deduplicated if seen.tables.shown(name) == table]
    for first, again in _executed_twice(seen, clean, is_refilled=True):
        if any(again.mutates(name) and not again.deletes_from(name) for name in names):
            return Cause(
                "repeated-mutation",
                f"{subject(first)} was repeated after the new rows had been inserted. "
                "The repeated insert was deduplicated, so it did not restore their values.",
                "Exclude the new rows from the UPDATE, for example by their version or load id. If it computes "
                "values from the current ones, also exclude the rows that it has changed.",
                statement=first.usual_number,
            )
    return None


def _executed_twice(
    seen: Observation, clean: Observation, *, is_refilled: bool
) -> Iterator[tuple[Statement, Statement]]:
    """Yield statements with a repetition that only a fault caused. `is_refilled` means with new rows in between."""
    executed = [statement for statement in seen.history.statements if statement.commands and not statement.refusal]
    counts = Counter(statement.shape for statement in executed)
    usual_counts = Counter(statement.shape for statement in clean.history.statements)
    for first in executed:
        if _creates(first):
            continue  # CREATE OR REPLACE swaps in a new table each time
        again = next((later for later in executed if later.number > first.number and later.sql == first.sql), None)
        if again is None or counts[first.shape] <= usual_counts[first.shape]:
            continue
        between = seen.history.statements[first.number : again.number - 1]
        if _is_refilled(first, between) == is_refilled:
            yield first, again


def _is_refilled(first: Statement, later: Sequence[Statement]) -> bool:
    """Return True if later inserts reached a table of the statement, also through a rename or a partition command."""
    tables = {table for command in first.commands for table in _tables_of(command)}
    for statement in reversed(later):
        for linked in map(_tables_of, reversed(statement.commands)):
            if linked & tables:
                tables |= linked
        if any({attempt.table, name} & tables for attempt in statement.attempts for name, _ in attempt.stored()):
            return True
    return False


def _tables_of(command: Command | None) -> set[str]:
    match command:
        case RenameTable(database, table, other_database, other):
            return {f"{database}.{table}", f"{other_database}.{other}"} | _tables_of(command.then)
        case MovePartition(database, table, other_database, other):
            return {f"{database}.{table}", f"{other_database}.{other}"}
        case ReplacePartition(database, table, other_database, other):
            return {f"{database}.{table}", f"{other_database}.{other}"}
        case Mutate():
            return {f"{command.database}.{command.table}"}
    return set()


def was_emptied_between(seen: Observation, original: Attempt, retry: Attempt) -> bool:
    """Return True if the original's rows and ids may have left the table, so that the retry was rightly stored."""
    return any(
        isinstance(command, DropPartition | MovePartition | DropTable | CreateTable)
        and not (isinstance(command, CreateTable) and command.if_not_exists)
        and f"{command.database}.{command.table}" == original.table
        for statement in seen.history.statements[original.statement : retry.statement - 1]
        for command in statement.commands
    )


def swapped_between(seen: Observation, original: Attempt, retry: Attempt) -> Cause | None:
    """Find a swap after which the program filled the staging table again without emptying it."""
    for statement in reversed(seen.history.statements[original.statement : retry.statement - 1]):
        if any(isinstance(command, DropPartition | DropTable | CreateTable) for command in statement.commands):
            return None
        if any(isinstance(command, RenameTable) for command in statement.commands):
            why = (
                f"Insert {retry.number} repeated insert {original.number} after {statement.label}, so it was added "
                "to the rows of the table that had been swapped out."
            )
            return Cause("repeated-exchange", why, start_over(seen))
    return None


def _repeated(seen: Observation, first: Statement, *, is_changed: bool) -> Cause | None:
    got = f"although the client got {first.error}" if first.error else "and acknowledged"
    what = f"{subject(first)} was executed, {got}. It was then repeated"
    for command in first.commands:
        if isinstance(command, RenameTable):
            return Cause(
                "repeated-exchange",
                f"{what}, which swapped the tables back.",
                start_over(seen),
            )
        if isinstance(command, Mutate) and is_changed:
            return Cause(
                "repeated-mutation",
                f"{what}, which changed the rows a second time.",
                "Assign values that do not depend on the current ones, or add a condition that the first "
                "execution makes false.",
                statement=first.usual_number,
            )
        if isinstance(command, MovePartition) or (isinstance(command, ReplacePartition) and not command.replace):
            return Cause(
                "repeated-statement",
                f"{what}, which attached the parts a second time.",
                copy_once(seen, first),
            )
    return None
