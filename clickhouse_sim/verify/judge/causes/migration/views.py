"""The steps after which a change of views loses and doubles no row of another client."""

from __future__ import annotations

from collections.abc import Iterator

from clickhouse_sim.verify.history.statements import Statement
from clickhouse_sim.verify.history.tables import Definition
from clickhouse_sim.verify.judge.causes.migration.statements import AppliedMigration, Step, changes_rows
from clickhouse_sim.verify.judge.causes.remedies import sentences
from clickhouse_sim.verify.judge.tables.live_tables import views_in
from replica.api.commands import CreateView, DetachTable, DropTable, ModifyQuery

_NOTHING_TO_KILL = (26, 10)  # from this release on, a KILL QUERY that finds nothing fails


def view_steps(migration: AppliedMigration) -> Iterator[Step]:
    """Yield the steps that the migration needs if its writers do not pause."""
    initial, final = views_in(migration.clean.history.initial), views_in(migration.clean.tables.definitions)
    for view in initial:
        if migration.is_live(view.source) and (step := _interrupted(migration, view, final)):
            yield step
    known = {view.target for view in initial}
    for view in final:
        if migration.is_live(view.source):
            yield from _late_updates(migration, view) if view.target in known else _backfills(migration, view)


def _first(migration: AppliedMigration, kind: type, name: str) -> Statement | None:
    named = (sent for sent in migration.statements if migration.subject(sent) == name)
    return next((sent for sent in named if any(isinstance(each, kind) for each in sent.commands)), None)


def _interrupted(migration: AppliedMigration, old: Definition, final: list[Definition]) -> Step | None:
    """Keep a view that is detached, or that another one with the same target succeeds."""
    name, tables = migration.name(old.name), {old.target}
    if (detach := _first(migration, DetachTable, old.name)) and any(view.name == old.name for view in final):
        both = {sent for sent in migration.statements if migration.subject(sent) == old.name and not _modifies(sent)}
        return Step(detach, tables, f"Remove the DETACH and the ATTACH of {name}.", both)
    drop = _first(migration, DropTable, old.name)
    successors = [view for view in final if view.target == old.target and _first(migration, CreateView, view.name)]
    successors.sort(key=lambda view: (view.name != old.name, view.source != old.source))
    if not (drop and successors and (create := _first(migration, CreateView, successors[0].name))):
        return None
    between = [
        sent for sent in migration.before(create) if sent.number > drop.number and not sent.mutates(old.target)
    ]
    is_in_the_way = any(changes_rows(sent, table) for sent in between for table in (old.source, old.target))
    has_inner_table = old.target == old.name
    if is_in_the_way or has_inner_table or successors[0].source != old.source:
        return Step(drop, tables, "", needs_pause=True)
    modify = f"ALTER TABLE {name}{migration.on_cluster} MODIFY QUERY {migration.query(create)};"
    replaced = (
        "its CREATE" if successors[0].name == old.name else f"the CREATE of {migration.name(successors[0].name)}"
    )
    text = f"Remove the DROP of {name}, and replace {replaced} with: {modify}"
    return Step(drop, tables, text, {drop, create})


def _modifies(statement: Statement) -> bool:
    return any(isinstance(command, ModifyQuery) for command in statement.commands)


def _late_updates(migration: AppliedMigration, view: Definition) -> Iterator[Step]:
    """Order an UPDATE of the target's old rows after the new query, and after the inserts that use the old one."""
    change = _first(migration, ModifyQuery, view.name) or _first(migration, CreateView, view.name)
    updates = [sent for sent in migration.statements if sent.mutates(view.target) and "UPDATE" in sent.facts.actions]
    if not (change and updates):
        return
    update, target = updates[0], migration.name(view.target)
    if any(sent.facts.lists_queries and sent.number > change.number for sent in migration.before(update)):
        return
    contents = migration.clean.tables.contents.get(view.target)
    if contents and contents.roles.sums:  # a merge joins old rows with new ones
        yield Step(update, {view.target}, "", needs_pause=True)
        return
    processes = (
        f"clusterAllReplicas({migration.cluster}, system.processes)" if migration.cluster else "system.processes"
    )
    text = sentences(
        f"Run the UPDATE of {target} after the change of {migration.name(view.name)}, and let it skip the new rows.",
        "Right before it, fail while an older insert is running: SELECT sleep(1);",
        f"SELECT throwIf(count() > 0) FROM {processes} WHERE query_kind = 'Insert' AND elapsed >= 1;",
        "Remove the KILL QUERY." if any(sent.facts.kills for sent in migration.statements) else "",
    )
    yield Step(update, {view.target}, text)


def _backfills(migration: AppliedMigration, view: Definition) -> Iterator[Step]:
    """Order the backfill of a new view's target, if that absorbs the rows that also pass through the view."""
    create = _first(migration, CreateView, view.name)
    copies = (sent for sent in migration.statements if sent.is_insert and sent.reads)
    copy = next((sent for sent in copies if view.target in migration.written_by(sent)), None)
    if not (create and copy) or migration.keeps_copies(view.target):
        return
    between = [sent for sent in migration.before(copy) if sent.number > create.number]
    if any(sent.facts.kills or sent.facts.lists_queries for sent in between):
        return
    target = migration.name(view.target)
    steps = [
        f"Right before the INSERT into {target}, end the inserts that began without the view:",
        f"KILL QUERY{migration.on_all_servers} WHERE query_kind = 'Insert' SYNC;",
        *map(migration.sync, sorted(copy.reads)),
        "Writers must retry a killed insert.",
    ]
    if create.number > copy.number:
        steps.insert(0, f"Create {migration.name(view.name)} before the INSERT into {target}.")
    if not migration.cluster:
        setting = migration.by_release(_NOTHING_TO_KILL, "SETTINGS kill_throw_if_noop = 0", "no settings")
        steps.append(f"Give the KILL {setting}.")
    yield Step(copy, {view.target}, sentences(*steps), {copy})
