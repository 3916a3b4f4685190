"""The steps that make the replacement of a table by its copy safe to repeat."""

from __future__ import annotations

from collections.abc import Iterator

from clickhouse_sim.verify.history.statements import Statement
from clickhouse_sim.verify.judge.causes.migration.statements import AppliedMigration, Step
from clickhouse_sim.verify.judge.causes.remedies import sentences
from clickhouse_sim.verify.judge.tables.live_tables import upstream, views_in
from replica.api.commands import CreateTable, DropTable
from replica.protocol.plurals import listed


def swap_steps(migration: AppliedMigration) -> Iterator[Step]:
    """Yield a step for each table that another one replaces, unless that is new and gets none of its rows."""
    history, final = migration.clean.history, migration.clean.tables.definitions
    swaps: set[Statement] = set()
    for table in sorted(history.initial.keys() & final.keys() & migration.clean.tables.contents.keys()):
        swap = next((sent for sent in migration.statements if _replaces(migration, sent, table)), None)
        if not swap:
            continue
        names = _names_involved(migration, table)
        involved = [sent for sent in migration.statements if _is_part(migration, sent, names)]
        wanted = set(upstream(table, history.initial))
        copies = [sent for sent in involved if sent.is_copy and wanted & _origins_read(migration, sent)]
        successor = history.origins().get(table, table)
        if successor != table and successor not in _created(migration, involved):
            if swap not in swaps:  # both names of an EXCHANGE lead here
                yield _by_renames(migration, swap, names, is_copied=bool(copies))
            swaps.add(swap)
        elif copies:
            is_repeatable = _is_repeatable(migration, involved, copies)
            text = "" if is_repeatable else _rewritten(migration, table, involved, copies)
            yield Step(swap, names, text, set(involved), needs_pause=migration.is_live(table), needs_restart=True)


def _by_renames(migration: AppliedMigration, swap: Statement, names: set[str], *, is_copied: bool) -> Step:
    """Swap with a table that is older than the migration. It may have rows that no copy would restore.

    So no attempt may begin with a new table, and a repeated EXCHANGE would swap the two back.
    """
    steps = []
    for old, new, is_exchange in swap.renames():
        if is_exchange:
            moves = ((old, f"{old}_swap"), (new, old), (f"{old}_swap", new))
            steps.append("Replace the EXCHANGE with these, each in a file of its own:")
            for name, other in (map(migration.name, move) for move in moves):
                steps.append(f"RENAME TABLE IF EXISTS {name} TO {other}{migration.on_cluster};")
    views = [view.name for view in views_in(migration.clean.tables.definitions) if view.source in names]
    if views:
        steps.append(
            f"Drop {listed(map(migration.name, views))} before the first RENAME, and create it after the last."
        )
    needs_pause = (is_copied or bool(views)) and any(map(migration.is_live, names))
    replaced = {swap} if migration.tree(swap).get("exchange") else set()
    return Step(swap, names, sentences(*steps), replaced, needs_pause=needs_pause)


def _replaces(migration: AppliedMigration, statement: Statement, table: str) -> bool:
    if any(table in (old, new) for old, new, _ in statement.renames()):
        return True
    is_ddl = any(isinstance(command, CreateTable | DropTable) for command in statement.commands)
    is_view = any(definition.source for definition in migration.clean.history.initial[table])
    return is_ddl and statement.empties(table) and not is_view


def _names_involved(migration: AppliedMigration, table: str) -> set[str]:
    """Return the table's name, and those of its successor, of its old self, and of a copy that is copied back."""
    copies = [(sent.reads, migration.written_by(sent)) for sent in migration.statements if sent.is_copy]
    saved = {name for read, written in copies if table in read for name in written}
    restored = {name for read, written in copies if table in written for name in read}
    renames = [{old, new} for sent in migration.statements for old, new, _ in sent.renames()]
    return {table}.union(saved & restored, *(pair for pair in renames if table in pair))


def _created(migration: AppliedMigration, statements: list[Statement]) -> list[str]:
    return [migration.subject(sent) for sent in statements if "Create" in sent.facts.actions]


def _is_part(migration: AppliedMigration, statement: Statement, names: set[str]) -> bool:
    """Return True if it creates, fills, renames or drops one of the tables."""
    if statement.is_insert:
        return bool(statement.reads and names & migration.written_by(statement))
    is_ddl = any(isinstance(command, CreateTable | DropTable) for command in statement.commands)
    if is_ddl and migration.subject(statement) in names:
        return True
    return statement.is_swap and any(map(statement.names, names))


def _origins_read(migration: AppliedMigration, copy: Statement) -> set[str]:
    origins = migration.clean.history.origins(copy.number - 1)
    return {origins[name] for name in copy.reads if name in origins}


def _is_repeatable(migration: AppliedMigration, involved: list[Statement], copies: list[Statement]) -> bool:
    """Return True if each attempt fills a new table from a fresh replica, and then exchanges it."""
    creates = [sent for sent in involved if "Create" in sent.facts.actions]
    if not creates or not all(migration.tree(sent).get("create_or_replace") for sent in creates):
        return False
    if len(set(map(migration.unit, involved))) > 1:
        return False
    if any(any(migration.missing_syncs(copy)) or copy.is_distributed_ddl for copy in copies):
        return False
    if migration.on_cluster and not all(sent.is_distributed_ddl for sent in involved if not sent.is_insert):
        return False
    if any(sent.facts.actions == {"Drop"} and not migration.tree(sent).get("if_exists") for sent in involved):
        return False
    swaps = [sent for sent in involved if sent.is_swap]
    return all(migration.tree(swap).get("exchange") and swap.number > copies[-1].number for swap in swaps)


def _rewritten(migration: AppliedMigration, table: str, involved: list[Statement], copies: list[Statement]) -> str:
    """Return the whole sequence. It drops the old rows only if the migration does."""
    stage = next((name for name in _created(migration, involved) if name != table), f"{table}_new")
    old, new, cluster = migration.name(table), migration.name(stage), migration.on_cluster
    sources = sorted(_origins_read(migration, copies[0]))
    copies = [sent for sent in involved if sent.is_copy]
    is_quotable = (
        len(copies) == 1 and set(sources) == copies[0].reads and not migration.tree(copies[0]).get("columns")
    )
    query = migration.query(copies[0]) if is_quotable else f"… FROM {migration.name(sources[0])}"
    steps = [
        f"Replace the statements that copy and swap {old} with these, in one file:",
        f"CREATE OR REPLACE TABLE {new}{cluster} …;",
        *map(migration.sync, sources),
        f"INSERT INTO {new} {query};",
        f"EXCHANGE TABLES {old} AND {new}{cluster};",
    ]
    backups = {name for name, origin in migration.clean.history.origins().items() if origin == table != name}
    if backups & migration.clean.tables.definitions.keys():
        steps.append(f"The old rows are then in {new}.")
    else:
        steps.append(f"DROP TABLE IF EXISTS {new}{cluster} SYNC;")
    commands = (command for sent in involved for command in sent.commands if isinstance(command, CreateTable))
    if any(command.zookeeper_path and "{uuid}" not in command.zookeeper_path for command in commands):
        steps.append(f"Put {{uuid}} into the ZooKeeper path of {new}.")
    if table in sources and (copies[0].facts.functions or not _keeps_columns(migration, table)):
        steps.append("A repetition copies the new table, so the SELECT must leave its rows as they are.")
    return sentences(*steps)


def _keeps_columns(migration: AppliedMigration, table: str) -> bool:
    states = (migration.clean.history.initial, migration.clean.tables.definitions)
    old, new = (migration.columns(next(iter(state[table]))) for state in states)
    return old == new
