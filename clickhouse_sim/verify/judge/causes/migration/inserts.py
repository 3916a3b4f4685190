"""The steps after which a migration stores its rows once, however often it is applied.

A file of SQL cannot make a new token for each attempt, and no token stops a repeated INSERT … SELECT. So each attempt
first removes what an earlier one has stored. A remedy never empties a table that had rows before the migration.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Set

from clickhouse_sim.verify.history.statements import Statement
from clickhouse_sim.verify.judge.causes.migration.statements import AppliedMigration, Step, changes_rows
from clickhouse_sim.verify.judge.causes.remedies import sentences
from clickhouse_sim.verify.judge.tables.live_tables import views_in
from replica.api.commands import CreateTable, CreateView, MovePartition, ReplacePartition, RowSource
from replica.definition.sql_engine.syntax import children, to_sql
from replica.protocol.plurals import listed

_DEDUPLICATE_INSERT = (26, 2)  # from this release on, that setting overrides insert_deduplicate


def insert_steps(migration: AppliedMigration, wrong: Set[str], handled: Set[Statement]) -> Iterator[Step]:
    """Yield a step for each statement that adds rows and needs one. `wrong` tables are known to need it."""
    truncated: dict[int, set[str]] = defaultdict(set)  # by the steps so far, in each unit
    for statement in migration.statements:
        if statement in handled:
            continue
        emptied = truncated[migration.unit(statement)]
        if statement.is_insert:
            step = _insert(migration, statement, wrong, emptied)
        elif statement.is_copy and "Create" in statement.facts.actions:
            step = _filling_create(migration, statement, emptied)
        else:
            step = _appended_partitions(migration, statement)
        if step:
            yield step


def _insert(migration: AppliedMigration, insert: Statement, wrong: Set[str], emptied: set[str]) -> Step | None:
    tables = _stored_in(migration, insert)
    if not tables:
        return None
    target = migration.name(insert.attempts[0].table)
    deleted = {
        table for table in tables if any(sent.deletes_from(table) for sent in migration.repeated_before(insert))
    }
    exposed = sorted(table for table in tables - deleted if _keeps_earlier_attempt(migration, insert, table))
    settings = []
    relies_on_ids = _relies_on_ids(insert, is_wrong=bool(tables & wrong)) and not deleted
    if relies_on_ids:
        if exposed and not insert.reads:
            settings = _for_same_ids(insert, is_wrong=bool(tables & wrong))
        exposed = []
    removals = [_removal(migration, insert, table, emptied) for table in exposed]
    if any(attempt.routes for attempt in insert.attempts) and not _is_on(insert, "distributed_foreground_insert"):
        settings.append("distributed_foreground_insert = 1")
    deletes = deleted or not emptied.issuperset(exposed)
    if deletes and (setting := _without_ids(migration, insert)):
        settings.append(setting)
    added = sentences(*migration.missing_syncs(insert), *removals)
    text = sentences(
        f"Before the INSERT into {target}, add: {added}" if added else "",
        "" if emptied.issuperset(exposed) else "The condition must match the rows of that INSERT, and no others.",
        _postponed(migration, insert) if exposed else "",
        f"Give the INSERT into {target} SETTINGS {', '.join(settings)}." if settings else "",
    )
    needs_restart = not relies_on_ids and any(map(migration.keeps_copies, tables))
    refilled = filter(migration.keeps_copies, tables - deleted) if needs_restart else ()
    needs_pause = any(migration.is_live(table) and _is_fed(migration, table) for table in refilled)
    return Step(insert, tables, text, needs_pause=needs_pause, needs_restart=needs_restart)


def _stored_in(migration: AppliedMigration, insert: Statement) -> set[str]:
    """Return the tables that keep its rows. A Null table does not."""
    clean = migration.clean
    created = (f"{each.database}.{each.table}" for each in clean.history.commands() if isinstance(each, CreateTable))
    return clean.tables_written(insert.attempts) & {*clean.tables.contents, *created}


def _is_on(statement: Statement, setting: str) -> bool:
    return statement.facts.settings.get(setting) in ("1", "true")


def _is_fed(migration: AppliedMigration, table: str) -> bool:
    return any(view.target == table for view in views_in(migration.clean.tables.definitions))


def _keeps_earlier_attempt(migration: AppliedMigration, insert: Statement, table: str) -> bool:
    """Return True if the rows of an earlier attempt are still in the table, and count, when the insert runs."""
    is_emptied = any(sent.empties(table) for sent in migration.repeated_before(insert))
    return migration.keeps_copies(table) and not is_emptied


def _relies_on_ids(insert: Statement, *, is_wrong: bool) -> bool:
    """Return True if deduplication is the way to stop its repetition: it has fixed rows, or a token that works."""
    has_ids = all(attempt.paths for attempt in insert.attempts)
    has_ids &= all(
        part.block_id for attempt in insert.attempts for name, part in attempt.stored() if name == attempt.table
    )
    if insert.attempts[0].options.row_source is RowSource.DATA:
        return has_ids
    return has_ids and bool(insert.attempts[0].token) and not is_wrong


def _for_same_ids(insert: Statement, *, is_wrong: bool) -> list[str]:
    """Return the settings with which every release deduplicates its repetition, in all tables."""
    settings = []
    views = "deduplicate_blocks_in_dependent_materialized_views"
    if any(attempt.view_outcomes() for attempt in insert.attempts) and not _is_on(insert, views):
        settings.append(f"{views} = 1")
    if is_wrong and not insert.attempts[0].token:
        settings.append("insert_deduplication_token = '…' (a text that no other insert uses)")
    return settings


def _removal(migration: AppliedMigration, statement: Statement, table: str, emptied: set[str]) -> str:
    """Return the statement that removes the rows of an earlier attempt, and note a TRUNCATE in `emptied`."""
    if table in emptied:
        return ""
    name = f"{migration.name(table)}{migration.on_cluster}"
    earlier = migration.before(statement)
    has_rows = table in migration.clean.history.origins(statement.number - 1)
    has_rows |= any(table in _stored_in(migration, sent) or (sent.is_copy and sent.names(table)) for sent in earlier)
    if has_rows:
        return f"ALTER TABLE {name} DELETE WHERE … SETTINGS mutations_sync = 2;"
    emptied.add(table)
    return f"TRUNCATE TABLE {name}{' SETTINGS alter_sync = 2' if migration.clean.has_replicas else ''};"


def _postponed(migration: AppliedMigration, copy: Statement) -> str:
    """Return a sentence about later changes of the rows that it reads. A repetition could not copy them again."""
    tables = copy.reads & migration.clean.history.origins(copy.number - 1).keys()
    later = [
        sent
        for sent in migration.statements
        if sent.number > copy.number and migration.unit(sent) == migration.unit(copy)
    ]
    changed = [table for table in sorted(tables) if any(changes_rows(sent, table) for sent in later)]
    if not changed:
        return ""
    names = listed(map(migration.name, changed))
    return f"Move the later changes of {names} into the next file, or a repetition loses rows."


def _without_ids(migration: AppliedMigration, insert: Statement) -> str:
    """Return the setting that turns deduplication off, since DELETE keeps the ids of the rows that it removes."""
    attempt, settings = insert.attempts[0], insert.facts.settings
    if not any(each.paths or any(part.block_id for _, part in each.parts()) for each in insert.attempts):
        return ""
    if attempt.options.row_source is RowSource.UNSTABLE_SELECT and not attempt.token:
        # Only releases before 26.1 deduplicate it.
        return "" if settings.get("insert_deduplicate") in ("0", "false") else "insert_deduplicate = 0"
    if not any(part.block_id for _, part in attempt.parts()):
        return ""
    return migration.by_release(_DEDUPLICATE_INSERT, "deduplicate_insert = 'disable'", "insert_deduplicate = 0")


def _filling_create(migration: AppliedMigration, create: Statement, emptied: set[str]) -> Step | None:
    """Split POPULATE or CREATE … AS SELECT, which each server executes, and which IF NOT EXISTS does not complete."""
    tree, table = migration.tree(create), migration.subject(create)
    if tree.get("create_or_replace") and not create.is_distributed_ddl:
        return None
    how = "without POPULATE" if tree.get("is_populate") else "with EMPTY AS SELECT"
    target, is_by_name = table, "columns_list" in tree
    for view in (command for command in create.commands if isinstance(command, CreateView) and not command.inner):
        target, is_by_name = f"{view.target_database}.{view.target_table}", True
    removal = (
        _removal(migration, create, target, emptied) if _keeps_earlier_attempt(migration, create, target) else ""
    )
    text = sentences(
        f"Create {migration.name(table)} {how}, and then add:",
        *migration.missing_syncs(create),
        "" if tree.get("create_or_replace") else removal,
        f"INSERT INTO {migration.name(target)}{' (…)' if is_by_name else ''} {migration.query(create)};",
        _postponed(migration, create),
        "List the columns in the order of the SELECT." if is_by_name else "",
    )
    return Step(
        create,
        {table, target},
        text,
        needs_pause=migration.is_live(target),
        needs_restart=migration.keeps_copies(target),
    )


def _appended_partitions(migration: AppliedMigration, alter: Statement) -> Step | None:
    """Replace MOVE PARTITION and ATTACH PARTITION FROM, which add their parts again when they are repeated."""
    command = alter.last_command
    if isinstance(command, MovePartition):
        source, target = f"{command.database}.{command.table}", f"{command.to_database}.{command.to_table}"
    elif isinstance(command, ReplacePartition) and not command.replace:
        source, target = f"{command.from_database}.{command.from_table}", f"{command.database}.{command.table}"
    else:
        return None
    if not _keeps_earlier_attempt(migration, alter, target) or (alter.is_move and not alter.uses_keeper):
        return None
    partition = to_sql(children(migration.tree(alter), "command_list")[-1]["partition"])
    cluster = migration.on_cluster if alter.facts.is_on_cluster else ""
    steps = [
        f"Replace the {'MOVE' if alter.is_move else 'ATTACH'} of partition {partition} with:",
        *migration.missing_syncs(alter),
        f"ALTER TABLE {migration.name(target)}{cluster} REPLACE PARTITION {partition} FROM {migration.name(source)};",
    ]
    if target in migration.clean.history.initial:
        steps.append(f"That overwrites the partition, so {migration.name(target)} must have no other rows in it.")
    if alter.is_move:  # before 26.6, REPLACE PARTITION from an empty one empties its target
        steps.append(f"Drop it from {migration.name(source)} only in a later file.")
    return Step(alter, {source, target}, sentences(*steps), {alter})
