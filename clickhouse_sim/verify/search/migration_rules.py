"""Apply the four rules to a migration, with statements of verify's own on the tables that its run has left.

Two rules hold only where they held before. That takes a reset, so it is asked only once a rule seems broken.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field

from clickhouse_sim.verify.backends import Backend
from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.history.tables import Definition, Tables
from clickhouse_sim.verify.judge.judgement import Judgement, inconclusive
from clickhouse_sim.verify.judge.rules import inserts, targets, view_results
from clickhouse_sim.verify.judge.rules.changes import lost_columns, table_changes
from clickhouse_sim.verify.judge.rules.merges import merged_groups, merged_tables
from clickhouse_sim.verify.judge.rules.migration import Migration, definition_of, views_into
from clickhouse_sim.verify.judge.rules.servers import unequal_servers
from clickhouse_sim.verify.judge.rules.targets import Rebuilt
from clickhouse_sim.verify.judge.tables.live_tables import views_in
from clickhouse_sim.verify.options.script import Script
from clickhouse_sim.verify.report import TableChange
from replica.api.errors import ClickHouseError


@dataclass(frozen=True, slots=True)
class Checked:
    """`judgements` are findings and gaps. `merging` names the tables that have one from the fourth rule."""

    judgements: Sequence[Judgement] = ()
    changes: list[TableChange] = field(default_factory=list)
    merging: frozenset[str] = frozenset()


def check_migration(
    backend: Backend, run: Observation, script: Script | None, restore: Callable[[], object]
) -> Checked:
    """Call before the next reset. `restore` leaves the backend as it was before the run. Raises BadOptions."""
    if run.history.before is None:
        return Checked()
    migration = Migration(run, run.history.before, script)
    before, after = migration.before, migration.after
    merges = dict(merged_groups(migration)) | dict(merged_tables(migration))
    judgements = [*unequal_servers(migration), *merges.values()]
    judgements += [*_unfilled_columns(backend, migration), *_ignored_columns(backend, migration)]
    rebuilt, failed = _rebuild(backend, targets.targets_to_rebuild(migration), after, migration)
    wrong = {
        table: rows
        for table, each in rebuilt.items()
        if targets.follows_from_views(table, migration) and (rows := targets.wrong_rows(table, each, migration))
    }
    refused = {
        table: error for table in inserts.tables_to_try(migration) if (error := _refusal(backend, table, migration))
    }

    old_targets = [table for table in wrong if migration.had_rows(table) and targets.can_be_rebuilt(table, before)]
    old_tables = [table for table in refused if table in before.definitions]
    if old_targets or old_tables:
        restore()
        for table, each in _rebuild(backend, old_targets, before, migration)[0].items():
            if each.foreign_rows(each.found.columns, may_be_partial=True):
                del wrong[table]
        for table in old_tables:
            error = _first_error(backend, table, inserts.trial_inserts(table, before), before)
            if error and (not inserts.is_about_values(error) or error.name == refused[table].name):
                del refused[table]

    judgements += [targets.wrong_target(table, rebuilt[table], rows, migration) for table, rows in wrong.items()]
    judgements += [inserts.refused_insert(table, error, migration) for table, error in refused.items()]
    judgements += [
        _not_rebuilt(table, error) for table, error in failed.items() if targets.follows_from_views(table, migration)
    ]
    lacking = {table: each.lacks for table, each in rebuilt.items()}
    return Checked(judgements, list(table_changes(migration, lacking)), frozenset(merges))


def _unfilled_columns(backend: Backend, migration: Migration) -> Iterator[Judgement]:
    """Yield a finding for each renamed column of a target that a view still fills under its old name."""
    before, after = migration.before, migration.after
    for table in before.contents.keys() & after.contents.keys():
        lost = lost_columns(before.contents[table], after.contents[table])
        renamed = {old: new for old, new in lost.items() if new}
        if not renamed:
            continue
        for view in views_into(table, after):
            with suppress(ClickHouseError):  # a view that cannot run breaks the rule about inserts
                given = _given_columns(backend, view, after)
                for old, new in renamed.items():
                    if old in given and new not in given:
                        yield targets.unfilled_column(view, old, new, migration)


def _ignored_columns(backend: Backend, migration: Migration) -> Iterator[Judgement]:
    """Yield a finding for each view that has begun to give a column which its target lacks."""
    after = migration.after
    for view in views_in(after.definitions):
        old, target = definition_of(view.name, migration.before), definition_of(view.target, after)
        if not (old and old.source and target and view.name in migration.changed):
            continue
        with suppress(ClickHouseError):
            unused = view_results.unused_columns(view, target, _given_columns(backend, view, after))
            if unused and (new := unused - _given_columns(backend, old, after)):
                yield targets.ignored_column(view, min(new), migration)


def _given_columns(backend: Backend, view: Definition, tables: Tables) -> set[str]:
    """Return the names that the view's query gives. Raises ClickHouseError."""
    server = next(server for server, objects in tables.objects.items() if view.name in objects)
    return {str(row[0]) for row in backend.query(server, f"DESCRIBE ({view_results.without_cut_off(view, ())})")}


def _rebuild(
    backend: Backend, names: Sequence[str], tables: Tables, migration: Migration
) -> tuple[dict[str, Rebuilt], dict[str, ClickHouseError]]:
    """Run the views of these targets on all rows. Return the result for each, or else its error."""
    compared, failed = {}, {}
    for name in names:
        try:
            compared[name] = _fill_scratch(backend, name, tables, migration)
        except ClickHouseError as error:
            failed[name] = error
    try:
        scratch = backend.read().contents if compared else {}
    except ClickHouseError as error:
        return {}, dict.fromkeys(names, error)
    rebuilt = {}
    for name, (columns, inputs) in compared.items():
        found, expected = tables.contents[name], scratch[view_results.scratch_name(name)]
        views, target = views_into(name, tables), definition_of(name, tables)
        is_grouped = expected.roles.sums or any(view.is_grouped for view in views)
        has_groups = is_grouped and inputs > expected.rows.total()
        if has_groups and target:
            columns -= view_results.arbitrary_columns(target, views, found.roles)
        ordered = tuple(column for column in found.columns if column in columns)
        rebuilt[name] = Rebuilt(found.projected(ordered), expected.projected(ordered), has_groups)
    return rebuilt, failed


def _fill_scratch(backend: Backend, name: str, tables: Tables, migration: Migration) -> tuple[set[str], int]:
    """Return the columns whose values the views determine, and the most rows that those come from.

    Raises ClickHouseError.
    """
    target = definition_of(name, tables)
    assert target
    insertable, defaults = view_results.insertable_columns(target), view_results.unrepeatable_defaults(target)
    given, unrepeatable, inputs = set[str](), set[str](), 0
    for view in views_into(name, tables):
        select = view_results.without_cut_off(view, migration.writers_of(name))
        count, source = view_results.count_inputs(select), tables.contents[tables.shown(view.source)]
        servers = _one_of_each_copy(view.source, tables, migration.run)
        columns = [str(row[0]) for row in backend.query(servers[0], f"DESCRIBE ({select})") if row[0] in insertable]
        for server in servers:
            backend.query(server, view_results.create_scratch(target))
            backend.query(server, view_results.fill_scratch(name, select, columns))
            inputs += int(str(backend.query(server, count)[0][0])) if count else 0
        if not count:
            inputs += (source.unmerged or source).rows.total()
        given.update(columns)
        unrepeatable |= view_results.unrepeatable_columns(view) | defaults.difference(columns)
    return given - unrepeatable, inputs


def _one_of_each_copy(table: str, tables: Tables, run: Observation) -> list[str]:
    """Return the servers whose rows add up to the table."""
    holders = [server for server, objects in tables.objects.items() if table in objects]
    if table in tables.distributed:
        return holders[:1]
    if "" in tables.contents[tables.shown(table)].copies:
        return holders
    return list({run.topology.shard_of(server): server for server in reversed(holders)}.values())


def _not_rebuilt(table: str, error: ClickHouseError) -> Judgement:
    why = f"{table} could not be compared with what its views would give: {error.message} ({error.name})."
    return inconclusive("uncompared-rows", why, f"State its rows with --assert or --expect on {table}.")


def _refusal(backend: Backend, table: str, migration: Migration) -> ClickHouseError | None:
    """Return the error of an insert after the migration. A stored row overrules the values of a made-up one."""
    after = migration.after
    error = _first_error(backend, table, inserts.trial_inserts(table, after), after)
    if error and inserts.is_about_values(error) and (stored := inserts.insert_of_stored_row(table, migration)):
        return _first_error(backend, table, [stored], after)
    return error


def _first_error(backend: Backend, table: str, statements: Sequence[str], tables: Tables) -> ClickHouseError | None:
    """Return an error that any row would get. One about values counts only if no statement succeeds."""
    server = next(server for server, objects in tables.objects.items() if table in objects)
    errors = []
    for sql in statements:
        try:
            backend.query(server, sql)
        except ClickHouseError as error:
            if not inserts.is_about_values(error):
                return error
            errors.append(error)
    return errors[0] if errors and len(errors) == len(statements) else None
