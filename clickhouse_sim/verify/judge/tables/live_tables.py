"""Choose the tables into which another client inserts: those of `--live`, or else those that a migration disturbs."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path

from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.history.tables import Definition, Definitions, resolved_name
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.options.errors import BadOptions
from replica.api.commands import (
    DECLARED_ENGINES,
    Command,
    CreateRefreshableView,
    CreateTable,
    CreateView,
    DetachTable,
    DropPartition,
    DropTable,
    ModifyQuery,
    RenameTable,
    ReplacePartition,
    RowSource,
)


def live_tables(options: Options, clean: Observation) -> dict[str, Path | None]:
    """Return each table with the file of its rows, if the user has given one. Raises BadOptions."""
    initial = clean.history.initial
    if options.live is not None:
        if options.live and not initial:
            raise BadOptions("--live names a table that exists before the first statement: create it with --schema")
        return {resolved_name("--live", given, initial): path for given, path in options.live.items()}
    disturbed = {*_replaced_after_copy(clean, is_migration=bool(options.migration)), *_with_changed_views(clean)}
    entrances = {entrance for table in disturbed & initial.keys() for entrance in _entrances(table, clean)}
    return dict.fromkeys(sorted(entrances & clean.tables.definitions.keys()))


def views_in(definitions: Definitions) -> list[Definition]:
    """Return the materialized views that inserts trigger."""
    return [definition for each in definitions.values() for definition in each if definition.source]


def upstream(table: str, definitions: Definitions, named: Callable[[str], str] = str) -> list[str]:
    """Return the table, and those whose inserts reach it through views. `named` renames the tables of each view."""
    tables = [table]
    for current in tables:
        sources = {named(view.source) for view in views_in(definitions) if named(view.target) == current}
        tables += sorted(sources.difference(tables))
    return tables


def identifying_keys(table: str, clean: Observation) -> Iterator[tuple[str, ...]]:
    """Yield the sorting keys under which a live row must be new: its table's, and those of its copies.

    In a copy that replaces rows, it would otherwise be an update. After GROUP BY, it rightly joins an old group.
    """
    initial, final = clean.history.initial, clean.tables.definitions
    yield from (definition.key for state in (initial, final) for definition in state.get(table, ()))
    grouped = {view.target for view in views_in(final) if view.is_grouped}
    filled = clean.tables_written(clean.attempts)
    for name in sorted(final.keys() - grouped):
        if name in filled or table in upstream(name, final):
            yield from (definition.key for definition in final[name] if "Replacing" in definition.engine)


def _entrances(table: str, clean: Observation) -> Iterator[str]:
    """Yield the tables that a writer names to reach this one. A stream's view writes, unless the program stops it."""
    initial = clean.history.initial
    stopped = {_name(command) for command in clean.history.commands() if isinstance(command, DropTable | DetachTable)}
    streams = {name for name, each in initial.items() if any(one.engine in DECLARED_ENGINES for one in each)}
    for name in upstream(table, initial):
        feeding = [view for view in views_in(initial) if view.target == name]
        is_consumed = any(view.source in streams and stopped.isdisjoint((view.name, view.source)) for view in feeding)
        if name not in streams and (is_consumed or not feeding):
            yield name


def _with_changed_views(clean: Observation) -> set[str]:
    """Return the sources of the views that the program creates, changes or drops.

    A loader that merely creates a view before it sends its own rows is no migration.
    """
    before = {view.name: view for view in views_in(clean.history.initial)}
    new = {view.source for view in views_in(clean.tables.definitions) if before.get(view.name) != view}
    changed = set()
    for command in clean.history.commands():
        if isinstance(command, CreateView) and not isinstance(command, CreateRefreshableView):
            new.add(f"{command.source_database}.{command.source_table}")
        if isinstance(command, DropTable | DetachTable | ModifyQuery | RenameTable) and _name(command) in before:
            changed.add(before[_name(command)].source)
    for statement in clean.history.statements:  # RENAME disconnects the views of a table, and EXCHANGE does not
        renamed = {old for old, _, is_exchange in statement.renames() if not is_exchange}
        changed.update(view.source for view in before.values() if view.source in renamed)
        if "RENAME_COLUMN" in statement.facts.actions:  # a view fills its target by name
            changed.update(view.source for view in before.values() if statement.names(view.target))
    return changed | (new - (loaded_tables(clean) - copied_tables(clean)))


def _replaced_after_copy(clean: Observation, *, is_migration: bool) -> Iterator[str]:
    """Yield the tables that the program replaces with a copy of their rows, or of those that their views read.

    A loader that sends its own rows through a staging table is taken to be the only writer.
    """
    initial, copied = clean.history.initial, copied_tables(clean)
    staged = set() if is_migration else loaded_tables(clean) & clean.staging_tables()
    filled = {attempt.table for attempt in clean.attempts}
    swapped = {name for sent in clean.history.statements for old, new, _ in sent.renames() for name in (old, new)}
    recreated, emptied = set[str](), set[str]()
    for command in clean.history.commands():
        if isinstance(command, ReplacePartition) and command.replace:
            swapped.add(_name(command))
        elif isinstance(command, DropTable) or (isinstance(command, CreateTable) and command.or_replace):
            recreated.add(_name(command))
        elif isinstance(command, DropPartition):
            emptied.add(_name(command))
    for table in initial:
        sources = upstream(table, initial)
        if staged - {table} or copied.isdisjoint(sources):
            continue
        is_staging = table in filled and not is_migration
        is_rebuilt_target = table in emptied | recreated and not copied.isdisjoint(sources[1:])
        if table in swapped or (table in recreated and not is_staging) or is_rebuilt_target:
            yield table


def loaded_tables(clean: Observation) -> set[str]:
    """Return the tables to which the program sends rows of its own."""
    return clean.tables_written(each for each in clean.attempts if each.options.row_source is RowSource.DATA)


def copied_tables(clean: Observation) -> set[str]:
    """Return the tables of the schema that a write reads, by the names that they had at first."""
    copied: set[str] = set()
    for copy in (statement for statement in clean.history.statements if statement.is_copy):
        origins = clean.history.origins(copy.number - 1)
        copied.update(origins[name] for name in copy.reads & origins.keys())
    return copied


def _name(command: Command) -> str:
    return f"{getattr(command, 'database', '')}.{getattr(command, 'table', '')}"
