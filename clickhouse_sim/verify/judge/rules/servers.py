"""The first rule: the servers of a shard keep the same objects, and a new table beside replicated ones replicates."""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence

from clickhouse_sim.verify.coverage import Verdict
from clickhouse_sim.verify.history.statements import Statement
from clickhouse_sim.verify.history.tables import Definition, Tables
from clickhouse_sim.verify.judge.judgement import Judgement
from clickhouse_sim.verify.judge.rules.migration import Migration, definition_of, records_versions
from clickhouse_sim.verify.judge.tables.definitions import contrast
from clickhouse_sim.verify.judge.tables.live_tables import loaded_tables, views_in
from clickhouse_sim.verify.report import Cause
from clickhouse_sim.verify.statements.description import destinations
from replica.definition.sql_engine.syntax import string_of
from replica.protocol.plurals import listed

_PER_SERVER = "per-server"


def unequal_servers(migration: Migration) -> Iterator[Judgement]:
    """Yield a finding for the objects that only some servers got, and one for each table that does not replicate."""
    run = migration.run
    if not run.has_replicas or not (run.is_migration or _expects_cluster(migration)):
        return
    exempt = set() if run.is_migration else _own_tables(migration)
    names = sorted(migration.changed - exempt)
    if unequal := {name: servers for name in names if (servers := _left_behind(name, migration))}:
        yield _local_ddl(unequal, migration)
    if _has_replicated_table(migration):
        for name in names:
            if (table := definition_of(name, migration.after)) and _lacks_replication(table, migration):
                yield _not_replicated(table, migration)


def _expects_cluster(migration: Migration) -> bool:
    """Return False for a job that shows no sign of being meant for several servers."""
    if any(statement.facts.is_on_cluster for statement in migration.run.history.statements):
        return True
    return _has_replicated_table(migration)


def _has_replicated_table(migration: Migration) -> bool:
    if migration.script and migration.script.has_replicated_tables:
        return True
    definitions = (*migration.before.definitions.values(), *migration.after.definitions.values())
    return any(table.engine.startswith("Replicated") for each in definitions for table in each)


def _own_tables(migration: Migration) -> set[str]:
    """Return what a job makes for its own rows, such as a staging table.

    The faults show whether one server is enough for that. A migration tool has only its record of versions.
    """
    run = migration.run
    tables = loaded_tables(run)
    if not records_versions(run):
        tables |= run.tables_written(run.attempts) | run.staging_tables()
        tables |= {view.name for view in views_in(run.tables.definitions) if view.source in loaded_tables(run)}
    kept = {name for name, each in migration.before.definitions.items() if _count(name, run.tables) >= each.total()}
    return (tables - kept) | {f"database {name.partition('.')[0]}" for name in tables}


def _count(name: str, tables: Tables) -> int:
    return sum(name in objects for objects in tables.objects.values())


def _left_behind(name: str, migration: Migration) -> tuple[str, list[str]] | None:
    """Return a server that has the change, and the others of its shard that were equal to it and now differ."""
    before, after = migration.before.objects, migration.after.objects
    for shard in migration.run.topology.shards:
        if len({before[server].get(name) for server in shard.replicas}) > 1:
            continue
        for server in shard.replicas:
            new = after[server].get(name)
            others = [other for other in shard.replicas if after[other].get(name) != new]
            if others and new != before[server].get(name):
                return server, others
    return None


def _local_ddl(unequal: dict[str, tuple[str, list[str]]], migration: Migration) -> Judgement:
    """Rows are lost if a view is among them, since an insert runs only the views of the server that receives it."""
    objects = migration.after.objects
    name, (server, others) = next(iter(unequal.items()))
    new, old = objects[server].get(name), objects[others[0]].get(name)
    if new and old:
        why = f"{name} has changed on {server}, but not on {listed(others)}: {contrast(new, old)}."
    elif new:
        why = f"{name} exists on {server}, but not on {listed(others)}."
    else:
        why = f"{name} is gone from {server}, but still exists on {listed(others)}."
    if further := list(unequal)[1:]:
        why += f" The servers also differ in {listed(further)}."
    local = _local_statements(unequal, migration)
    if local:
        cluster = migration.run.cluster_in_sql(migration.script.cluster if migration.script else "")
        remedy = f"Add ON CLUSTER {cluster} to {listed([statement.label for statement in local], len(local))}."
    else:
        remedy = "Name a cluster that has all these servers, and use no value that differs between them."
    blamed = local[0] if local else migration.last_change([name])
    has_view = any((view := objects[server].get(each)) and view.source for each, (server, _) in unequal.items())
    cause = Cause("local-ddl", why, remedy, statement=blamed.number if blamed else 0)
    return Judgement(Verdict.LOST if has_view else Verdict.WRONG, cause)


def _local_statements(names: dict[str, tuple[str, list[str]]], migration: Migration) -> Sequence[Statement]:
    """Return the changes without ON CLUSTER that name these objects. For a function, return those without a table."""
    found = []
    for sent in migration.run.history.statements:
        if sent.changes_definitions and not (sent.facts.is_on_cluster or sent.is_logged_ddl or sent.error):
            is_about_table = any(sent.facts.table_names)
            if any(sent.names(name) if "." in name else not is_about_table for name in names):
                found.append(sent)
    return found


def _lacks_replication(table: Definition, migration: Migration) -> bool:
    """Return True for a MergeTree table that does not replicate, unless it takes the place of such a table."""
    if not _is_local(table) or table.name in _refreshed(migration):
        return False
    for name in (table.name, migration.run.history.origins().get(table.name, "")):
        if (old := definition_of(name, migration.before)) and _is_local(old):
            return False
    comment = json.loads(table.tree).get("comment")
    return not (comment and _PER_SERVER in (string_of(comment) or ""))


def _refreshed(migration: Migration) -> Iterator[str]:
    """Yield the tables that a refreshable view fills. Each server runs its own, and so gets the same rows."""
    for name, definitions in migration.after.definitions.items():
        tree = json.loads(next(iter(definitions)).tree)
        if "refresh_strategy" in tree:
            yield name
            yield from map(str, destinations(tree, name.partition(".")[0]))


def _is_local(table: Definition) -> bool:
    return table.engine.endswith("MergeTree") and not table.engine.startswith(("Replicated", "Shared"))


def _not_replicated(table: Definition, migration: Migration) -> Judgement:
    why = f"{table.name} is a {table.engine} beside replicated tables, so each server will have other rows."
    remedy = (
        f"Create it with ENGINE = Replicated{table.engine}. If each server is meant to keep its own rows, give it "
        f"COMMENT '{_PER_SERVER}'."
    )
    names = {table.name, *migration.origins.get(table.name, ())}
    creations = (sent for sent in migration.run.history.statements if "Create" in sent.facts.actions)
    blamed = next(
        (sent for sent in creations if any(map(sent.names, names - migration.before.definitions.keys()))), None
    )
    blamed = blamed or migration.last_change([table.name])
    return Judgement(Verdict.WRONG, Cause("not-replicated", why, remedy, statement=blamed.number if blamed else 0))
