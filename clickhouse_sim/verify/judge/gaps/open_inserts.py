"""Find the stretches of a program across which an open insert can do what no short one does.

An insert finds its table and views when it starts, and writes when its client has sent the rows. If no definition
changes in between, it acts like a short insert at its end. If no statement uses the rows, it acts like one at its
start. So a span begins with a change of a definition, and ends with a later statement that uses rows.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence, Set
from typing import NamedTuple

from clickhouse_sim.faults.catalog import Kind
from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.history.statements import History, Statement
from clickhouse_sim.verify.judge.tables.live_tables import views_in
from replica.api.commands import CreateTable, CreateView, DropTable, ModifyQuery, Mutate

_FORWARDING_ENGINES = ("Alias", "Buffer", "Distributed", "Merge")


class Span(NamedTuple):
    """The insert starts before `first`, and commits after `last`, unless the program waits for it or kills it."""

    first: Statement
    last: Statement


class _View(NamedTuple):
    name: str
    source: str
    target: str


def spans(table: str, clean: Observation) -> list[Span]:
    """Return those for an insert into this table. Of those with one start, the easiest to follow come first."""
    statements = [sent for sent in clean.history.statements if not sent.error]
    ever_reached = _reached_names(table, clean, statements)
    ends = [sent for sent in statements if _uses_rows(sent) and _concerns(sent, ever_reached)]
    ends.sort(key=_synchronizes)
    starts = [
        sent
        for index, sent in enumerate(statements)
        if _redirects_inserts(sent) and _concerns(sent, _reached_names(table, clean, statements[:index]))
    ]
    return [Span(first, last) for first in starts for last in ends if last.number > first.number]


def unlinking_swaps(table: str, clean: Observation) -> list[Statement]:
    """Return each RENAME and EXCHANGE of a view or its source. An insert that starts within one misses the view."""
    statements = [sent for sent in clean.history.statements if not sent.error]
    reached = _reached_names(table, clean, statements)
    views = [view for view in _views(clean, statements) if reached is None or view.source in reached]
    swaps = (sent for sent in statements if sent.is_swap)
    return [swap for swap in swaps if any(swap.names(view.source) or swap.names(view.name) for view in views)]


def kill_after_new_query(statement: Statement, history: History) -> Statement | None:
    """Return the KILL QUERY that follows a MODIFY QUERY. It can fail an insert that has already stored its rows.

    A writer's retry is usually deduplicated, but not in the target of a view whose query has changed meanwhile.
    """
    if not any(isinstance(command, ModifyQuery) for command in statement.commands):
        return None
    return next((sent for sent in history.statements[statement.number :] if sent.facts.kills), None)


def beyond_proxy(table: str, clean: Observation) -> str:
    """Return where an insert into the table would have to be open, which a proxy cannot arrange, or an empty text."""
    for statement in clean.history.statements:
        if statement.is_copy and statement.changes_definitions:
            return f"across {statement.label}"
        if kill := kill_after_new_query(statement, clean.history):
            return f"from {statement.label} to {kill.label}"
    for first, last in spans(table, clean):
        return f"from {first.label} to {last.label}"
    for swap in unlinking_swaps(table, clean):
        return f"within {swap.label}"
    return ""


def _views(clean: Observation, statements: Sequence[Statement]) -> Iterator[_View]:
    """Yield the materialized views of the schema, and those that the statements create."""
    for view in views_in(clean.history.initial):
        yield _View(view.name, view.source, view.target)
    for new in (command for statement in statements for command in statement.commands):
        if isinstance(new, CreateView):
            source, target = f"{new.source_database}.{new.source_table}", f"{new.target_database}.{new.target_table}"
            yield _View(f"{new.database}.{new.table}", source, target)


def _reached_names(table: str, clean: Observation, statements: Sequence[Statement]) -> Set[str] | None:
    """Return the names of the insert's tables and views during the statements, or None if any name can be one."""
    states = (clean.history.initial, clean.tables.definitions)
    links = [(view.source, {view.name, view.target}) for view in _views(clean, statements)]
    for statement in statements:
        links += [(name, {old, new}) for old, new, _ in statement.renames() for name in (old, new)]
    reached = {table}
    while further := {name for source, names in links if source in reached for name in names} - reached:
        reached |= further
    engines = {definition.engine for state in states for name in reached for definition in state.get(name, ())}
    return reached if engines.isdisjoint(_FORWARDING_ENGINES) else None


def _concerns(statement: Statement, reached: Set[str] | None) -> bool:
    if reached is None or statement.reads_catalog:
        return True
    return any(statement.names(name) or name in statement.reads for name in reached)


def _redirects_inserts(statement: Statement) -> bool:
    """Return True if an insert that starts after it can find other tables, views or columns."""
    if not statement.commands:  # a proxy also passes on what the model cannot describe
        return statement.kind in (Kind.DDL, Kind.CHANGE)
    only_adds_tables = all(isinstance(each, CreateTable) and not each.or_replace for each in statement.commands)
    return statement.changes_definitions and not only_adds_tables


def _uses_rows(statement: Statement) -> bool:
    """Return True if it reads, changes, drops or fetches the rows that a table has at that moment."""
    if statement.facts.lists_queries:
        return False
    for command in statement.commands:
        is_dropped = isinstance(command, DropTable) and not command.only_view
        if is_dropped or isinstance(command, Mutate) or (isinstance(command, CreateTable) and command.or_replace):
            return True
    if statement.changes_definitions:
        return statement.is_copy
    return statement.sees_data or statement.kind is Kind.CHANGE or _synchronizes(statement)


def _synchronizes(statement: Statement) -> bool:
    return "SYNC_REPLICA" in statement.facts.actions
