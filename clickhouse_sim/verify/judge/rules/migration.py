"""Distinguish a migration from a loader, and follow the rows that it moves."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property

from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.history.statements import Statement
from clickhouse_sim.verify.history.tables import Definition, Tables
from clickhouse_sim.verify.judge.tables.definitions import changes_schema
from clickhouse_sim.verify.judge.tables.live_tables import copied_tables, loaded_tables, views_in
from clickhouse_sim.verify.options.script import Script
from replica.api.commands import MovePartition, PartitionCommand, RowSource
from replica.api.errors import ClickHouseError
from replica.definition.sql_engine.syntax import Node, parse, walk

_FILTERS = ("where", "prewhere", "having", "limit_length", "limit_by")


def is_migration(first: Observation) -> bool:
    """Return True for `--migration`, and for a job that changes the schema or copies rows that were stored before.

    A loader creates tables too. If nothing else changes, a job must send no rows but its record of versions.
    """
    if first.is_migration:
        return True
    if first.history.traffic.services or first.exit.stopped_at:
        return False
    if copied_tables(first) - loaded_tables(first):
        return True
    final = first.tables.definitions
    if any(final.get(name) != each for name, each in first.history.initial.items()):
        return True
    return changes_schema(first) and (records_versions(first) or not loaded_tables(first))


def records_versions(seen: Observation) -> bool:
    """Return True if it sends rows of its own, but only one at a time and to one table, as migration tools do."""
    own = [attempt for attempt in seen.attempts if attempt.options.row_source is RowSource.DATA]
    return len(loaded_tables(seen)) == 1 and all(attempt.block.num_rows == 1 for attempt in own)


@dataclass(frozen=True)
class Migration:
    """A run without faults, and the tables `before` it. `script` is that of `--migration`."""

    run: Observation
    before: Tables
    script: Script | None

    @property
    def after(self) -> Tables:
        return self.run.tables

    @cached_property
    def changed(self) -> set[str]:
        """The names that are new, gone, or have another definition on some server."""
        names: set[str] = set()
        for server, new in self.after.objects.items():
            old = self.before.objects.get(server, {})
            names.update(name for name in old.keys() | new.keys() if old.get(name) != new.get(name))
        return names

    @cached_property
    def origins(self) -> dict[str, set[str]]:
        """For each name, those from which a statement has copied or moved rows to it, or that it was renamed from."""
        origins = defaultdict(set)
        for statement in self.run.history.statements:
            for old, new, is_exchange in statement.renames():
                origins[new].add(old)
                if is_exchange:
                    origins[old].add(new)
            if statement.is_copy:
                for table in self.filled_by(statement):
                    origins[table].update(map(self.after.shown, statement.reads))
        return dict(origins)

    def filled_by(self, statement: Statement) -> set[str]:
        """Return the tables that it inserts into or whose partitions it changes, without those behind views."""
        names = {attempt.table for attempt in statement.attempts}
        for command in statement.commands:
            if isinstance(command, MovePartition):
                names.add(f"{command.to_database}.{command.to_table}")
            elif isinstance(command, PartitionCommand) and statement.is_copy:
                names.add(f"{command.database}.{command.table}")
        return set(map(self.after.shown, names))

    def copied_into(self, table: str) -> set[str]:
        """Return the table, and those whose rows statements have brought to it, also through empty ones."""
        staging = {name: each for name, each in self.origins.items() if name == table or not self.had_rows(name)}
        return reachable([table], staging)

    def staging_for(self, table: str) -> set[str]:
        """Return the table, and the new or empty ones that its rows have passed through."""
        return {name for name in self.copied_into(table) if name == table or not self.had_rows(name)}

    def writers_of(self, table: str) -> list[Statement]:
        """Return the statements whose rows end in the table, also through a staging table but not through a view."""
        names = self.staging_for(table)
        return [sent for sent in self.run.history.statements if not names.isdisjoint(self.filled_by(sent))]

    def had_rows(self, table: str) -> bool:
        return table in self.before.contents and bool(self.before.contents[table].rows)

    def last_change(self, names: Collection[str]) -> Statement | None:
        """Return the last statement that changes the definition of one of these, preferably by its name."""
        changes = [sent for sent in self.run.history.statements if sent.changes_definitions and not sent.error]
        naming = [sent for sent in changes if any(map(sent.names, names))]
        return (naming or changes)[-1] if changes else None


def definition_of(table: str, tables: Tables) -> Definition | None:
    return next(iter(tables.definitions.get(table, ())), None)


def views_into(table: str, tables: Tables) -> list[Definition]:
    return [view for view in views_in(tables.definitions) if tables.shown(view.target) == table]


def reachable(first: Iterable[str], following: Mapping[str, Collection[str]]) -> set[str]:
    """Return the first names, and all that follow from them."""
    found = set(first)
    waiting = list(found)
    while waiting:
        new = set(following.get(waiting.pop(), ())) - found
        found |= new
        waiting += new
    return found


def nodes_of(statement: Statement) -> list[Node]:
    """Return the nodes of its syntax tree, or none if it has no tree."""
    with suppress(ClickHouseError):
        return list(walk(parse(statement.sql)))
    return []


def takes_some_rows(copy: Statement) -> bool:
    """Return True if it may leave rows out, by a filter or by naming a partition."""
    if any(isinstance(command, PartitionCommand) for command in copy.commands):
        return True
    return any(node["type"] == "TableJoin" or not node.keys().isdisjoint(_FILTERS) for node in nodes_of(copy))
