"""Find the signs of a fault, and the parts of a program, that no cell of the plan covers. Each is a gap."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator

from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.history.tables import Contents, Tables
from clickhouse_sim.verify.judge.gaps.proxy_limits import needs_model
from clickhouse_sim.verify.judge.tables.comparison import varying_columns
from clickhouse_sim.verify.judge.tables.shards import scattered_versions, skipping_read, untested_key
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.report import Cause
from replica.api.commands import Mutate, PartitionCommand
from replica.protocol.plurals import counted, listed

_WAIT_FOR_ALL = (
    "Before that read, wait for earlier mutations with mutations_sync = 2, for ALTERs with alter_sync = 2, and for "
    "other writes with SYSTEM SYNC REPLICA on the server that reads. If a statement is slow, verify with less data."
)
# Functions such as argMax depend on the order only if rows tie, which is a property of the input.
_ORDER_DEPENDENT = re.compile(r"(any(Last|Heavy)?|group(Uniq)?Array)(If)?|neighbor|rowNumberIn\w+|running[AD]\w+")
_NOT_MODELED = ("NOT_IMPLEMENTED", "UNKNOWN_STORAGE", "UNKNOWN_DATABASE_ENGINE")


def gaps(clean: Observation, again: Tables, options: Options) -> list[Cause]:
    """Return the gaps that a run without faults shows. `again` are the tables of the other such run."""
    key = None if options.shards or options.clickhouse_config else untested_key(clean, again)
    causes = [key, skipping_read(clean), *scattered_versions(clean), *clean.blind_spots]
    causes += [*_equal_rows(clean, again), *_uncompared_tables(clean), _order_dependent(clean, options)]
    causes.append(_without_rows(clean, options) or (_unmatched_statement(clean) if options.script else None))
    causes += needs_model(clean, options) if options.against else [_unsupported_statement(clean)]
    second_part = clean.history.statements[clean.history.first_part :]
    if options.more_input and not any(statement.has_rows for statement in second_part):
        why = "The program inserted nothing after --more-input, so no restart with new input was tested."
        causes.append(Cause("unread-input", why, "Let that command add rows to the source that the program reads."))
    if clean.exit.has_used_state and clean.exit.is_unwatched and options.restart is not False and not options.faults:
        why = "The program could not be killed between two changes of its files, because inotify cannot follow them."
        causes.append(Cause("not-fired", why, "Use Linux, and raise the limits under fs.inotify."))
    return [cause for cause in causes if cause]


def ended_lag(seen: Observation) -> Cause | None:
    """Return a gap if a read could have been stale, but the backend had to let its replica catch up."""
    statements = seen.history.statements
    for change in (statement for statement in statements if statement.released):
        for read in statements:
            if read.ended and read.ended < change.started:
                continue
            if read is change and not change.is_move:  # a MOVE reads the table whose queue it waits for
                continue
            for table, missing in read.stale.items():
                if change.released.intersection(missing):
                    why = (
                        f"verify could not keep the replicas behind during {change.label}, so it did not test a "
                        f"stale read of {table} in {read.label}."
                    )
                    return Cause("ended-lag", why, _WAIT_FOR_ALL)
    return None


def later_statements(clean: Observation, longer: Observation) -> Cause | None:
    """Return a gap if a daemon sends a new kind of statement in a run in which it is stopped later.

    More of a shape that the faults hit is no gap. It must have followed a write there: a failed poll of an empty
    table can be harmless, although a later one makes the daemon start over.
    """
    statements = clean.history.statements
    first_write = next((sent.number for sent in statements if sent.has_rows), 1)
    tested = {statement.shape for statement in statements[first_write - 1 :]}
    for statement in longer.history.statements[len(statements) :]:
        if statement.shape not in tested:
            why = f"No fault hits what the daemon sends after it counts as finished, such as {statement.text}."
            return Cause(
                "later-statements", why, "Set --linger above its longest interval plus any pause after an error."
            )
    return None


def _equal_rows(clean: Observation, again: Tables) -> Iterator[Cause]:
    """Yield a gap for each table that has a row twice. A comparison between runs takes both for right."""
    expected = {clean.tables.shown(".".join(name)) for name in clean.stated.files}
    for table in sorted(_filled_tables(clean) & clean.tables.contents.keys() - expected):
        contents = clean.tables.contents[table]
        varying = varying_columns(table, clean.tables, again)
        rows = contents.projected(tuple(name for name in contents.columns if name not in varying)).rows
        if (copies := rows.total() - len(rows)) and not _is_projection(clean, table):
            why = f"Without any fault, {table} has {counted(copies, 'duplicate row')}, which would count as right."
            remedy = "Look for pages or batches that overlap. If the rows are intended, state them with --expect."
            yield Cause("equal-rows", why, remedy)


def _filled_tables(clean: Observation) -> set[str]:
    """Return the tables that got rows from an insert, by a swap, or as a partition."""
    tables = clean.tables_written(clean.attempts)
    for statement in clean.history.statements:
        if statement.is_swap or any(isinstance(command, PartitionCommand) for command in statement.commands):
            tables.update(clean.tables.shown(".".join(name)) for name in statement.facts.tables)
    return tables


def _is_projection(clean: Observation, table: str) -> bool:
    """Return True if one view fills the table from distinct rows. It may leave out the columns that differ."""
    feeding = [attempt for attempt in clean.attempts if table in clean.tables_written([attempt])]
    sources = {clean.tables.shown(attempt.table) for attempt in feeding}
    if len(sources) != 1 or table in sources:
        return False
    rows: Counter[tuple[str, ...]] = Counter()
    for attempt in feeding:
        if sum(clean.tables.shown(view.table) == table for view in attempt.view_outcomes()) > 1:
            return False
        if attempt.stored():
            rows += attempt.rows
    return rows.total() == len(rows)


def _uncompared_tables(clean: Observation) -> Iterator[Cause]:
    """Yield a gap for inserted rows that neither the comparison nor the program itself reads."""
    tables, statements = clean.tables, clean.history.statements
    used = {tables.shown(name) for statement in statements for name in statement.reads} | clean.staging_tables()
    for statement in statements:
        if statement.is_read or statement.changes_stored_rows:
            used.update(tables.shown(".".join(name)) for name in statement.facts.tables)
    empty = {name for name, table in tables.contents.items() if not (table.unmerged or table).rows}
    uncompared = {*empty, *tables.keeper_maps} - used
    reached = [clean.tables_written([attempt]) for attempt in clean.attempts if attempt.block.num_rows]
    if names := sorted({name for names in reached if names <= uncompared for name in names}):
        why = f"The rows inserted into {listed(names)} are not compared, because they expire or are in a KeeperMap."
        remedy = "Use input that no TTL removes, or let a view copy the rows to another table."
        yield Cause("uncompared-rows", why, remedy)


def _without_rows(clean: Observation, options: Options) -> Cause | None:
    """Return a gap if all tables are empty, although the program copies or mutates rows, or may be a loader."""
    if clean.stated.tables or any(table.rows for table in clean.tables.contents.values()):
        return None
    earlier = clean.history.before.contents if clean.history.before else {}
    if clean.is_migration and any(table.rows for table in earlier.values()):
        return None  # it has removed them
    for statement in clean.history.statements:
        used = {clean.tables.shown(name) for name in (*statement.reads, *map(".".join, statement.facts.tables))}
        if clean.is_migration and used.isdisjoint(earlier):
            continue  # a new table is empty in production too
        if statement.is_copy or any(isinstance(command, Mutate) for command in statement.commands):
            why = f"All tables are empty, so {statement.label} had no rows to lose or duplicate."
            remedy = "Add an INSERT with a few typical rows to --schema."
            return Cause("no-rows", why, remedy, statement=statement.number)
    final = clean.tables.definitions
    if not options.migration and all(final.get(name) == each for name, each in clean.history.initial.items()):
        why = "The program only created tables or views, and all tables are empty."
        return Cause("no-rows", why, "If it is a loader, give it input. For a migration, add rows to --schema.")
    return None


def _unmatched_statement(clean: Observation) -> Cause | None:
    """Return a gap if a migration's copy or UPDATE has found no row, so that its repetition would not show."""
    earlier = clean.history.before.contents if clean.history.before else {}
    filled = clean.tables_written(attempt for attempt in clean.attempts if attempt.block.num_rows)
    for statement in clean.history.statements:
        read = earlier.keys() & map(clean.tables.shown, statement.reads)
        named = {clean.tables.shown(".".join(name)) for name in statement.facts.tables}
        copies_nothing = statement.is_insert and bool(read) and named.isdisjoint(filled)
        updated = [table for table in named & earlier.keys() if statement.mutates(table)]
        is_same = all(_is_same(earlier[table], clean.tables.contents.get(table)) for table in updated)
        if copies_nothing or (statement.is_update and updated and is_same):
            why = f"No row was changed by {statement.label}, so its effect was not tested."
            remedy = "Put an INSERT of a row that it selects into a file, and add --schema FILE."
            return Cause("no-rows", why, remedy, statement=statement.number)
    return None


def _is_same(before: Contents, after: Contents | None) -> bool:
    return after is not None and (before.columns, before.rows) == (after.columns, after.rows)


def _order_dependent(clean: Observation, options: Options) -> Cause | None:
    """Return a gap if a function whose result depends on the order of its rows can decide what is written."""
    statements = clean.history.statements
    last_write = max((statement.number for statement in statements if not statement.is_read), default=0)
    is_current = not (options.clickhouse_version or options.against)
    for read in statements[:last_write]:
        # Any of the values is right in a backfill. They matter only to a retry that is deduplicated by its rows.
        if clean.is_migration and is_current and read.is_insert and not read.facts.has_order_by:
            continue
        if read.reads and (functions := sorted(filter(_ORDER_DEPENDENT.fullmatch, read.facts.functions))):
            if functions[0].startswith("group") and "arraySort" in read.facts.functions:
                continue
            why = (
                f"In {read.label}, the result of {listed(functions)} depends on the order in which rows are read. "
                "That order can change between attempts, and no fault changes it."
            )
            remedy = "Use min, max or argMax, and sort an array with arraySort."
            return Cause("order-dependent", why, remedy, statement=read.number)
    return None


def _unsupported_statement(clean: Observation) -> Cause | None:
    """Return a gap if the program ignores that the model refuses a change, which ClickHouse may execute."""
    for statement in clean.history.statements:
        if statement.refusal and statement.error in _NOT_MODELED and not statement.is_read:
            why = f"The model refused {statement.label} with {statement.error}, so its effect was not tested."
            return Cause("unsupported-statement", why, "Verify it on a real server, with --against.")
    return None


def is_sequential(clean: Observation) -> bool:
    """Return True if the program waits for each statement and its rows, so that no two can share a flush."""
    is_queued = any(attempt.is_unconfirmed or attempt.is_queued for attempt in clean.attempts)
    return not (is_queued or clean.history.is_concurrent())
