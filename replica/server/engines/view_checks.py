"""Check a new view, Alias or Distributed table against the tables of its server."""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import replace
from functools import partial

import pyarrow as pa

from replica.api.commands import (
    UNKNOWN_COLUMNS,
    ColumnDefinition,
    CreateAlias,
    CreateDistributed,
    CreatePlainView,
    CreateRefreshableView,
    CreateView,
    Definition,
    Dependent,
)
from replica.api.errors import (
    AlterOfColumnIsForbidden,
    BadArguments,
    ClickHouseError,
    NotImplementedInModel,
    ThereIsNoColumn,
    TooDeepRecursion,
)
from replica.definition.expression.defaults import with_columns
from replica.definition.expression.engine_evaluator import looked_up, looked_up_by
from replica.definition.metadata.clauses import engine_name
from replica.definition.metadata.table_structure import compile_schema
from replica.definition.sql_engine.syntax import parse, walk
from replica.protocol.quoting import did_you_mean
from replica.replication.insert.dependents import lookups_in
from replica.replication.state.view_links import source_of
from replica.schema import Column, TableSchema, conform, parse_type
from replica.schema.queue_columns import with_queue_columns
from replica.server.engines.refresh_target import check_target
from replica.server.engines.views import Name, Views
from replica.storage.runtime.environment import OtherTables, Workers

_ONE_COLUMN = TableSchema((Column("dummy", parse_type("UInt8")),))  # as in system.one


async def checked(definition: Dependent, views: Views, workers: Workers, *, converts: bool = True) -> Dependent:
    """Return the definition with any omitted columns filled in. Raises ClickHouseError.

    Without `converts`, the types that a materialized view selects need not fit its target.
    """
    name = (definition.database, definition.table)
    if isinstance(definition, CreatePlainView):
        if name in _all_read(definition.joined, views):
            raise TooDeepRecursion(f"View {'.'.join(name)} would read itself: select from the underlying tables")
        return definition
    target = (definition.target_database, definition.target_table)
    if target == name:
        raise BadArguments(f"Table {'.'.join(name)} cannot refer to itself")
    match definition, views.get(target):
        case CreateView() as view, _:
            return await _checked_view(view, views, workers, converts)
        case CreateDistributed(columns=()) as table, _:
            return replace(table, columns=tuple(replace(each, ttl="") for each in views.columns(target)))
        case CreateAlias(), CreateAlias():
            raise BadArguments(f"Alias table cannot refer to another Alias table, and {'.'.join(target)} is one")
        case CreateAlias(), CreateView() | CreatePlainView():
            raise NotImplementedInModel(f"{'.'.join(target)} is a view, but an Alias must refer to a table")
    return definition


async def check_lookups(definition: Definition, views: Views, workers: Workers) -> None:
    """Try the defaults that read a dictionary or a Join table, without loading it. Raises ClickHouseError."""
    columns = () if isinstance(definition, CreateAlias) else definition.columns
    computed = (column for column in columns if column.default_kind != "ALIAS")
    if not (reading := [column.name for column in computed if looked_up_by(column.default or "")]):
        return
    schema = TableSchema.from_definitions(columns)
    others = {name: views.empty_snapshot(name) for name in looked_up(schema) if views.find(name)}
    for name in reading:
        rows = schema.arrow_schema.empty_table().drop_columns([name])
        job = partial(with_columns, rows, schema, (name,), (), lookups_in(views.engine, others))
        await workers.run("compile table", job)


async def check_unused_by_views(source: Name, dropped: set[str], views: Views, workers: Workers) -> None:
    """Raise ALTER_OF_COLUMN_IS_FORBIDDEN if a materialized view of the table needs one of the columns."""
    schema = views.schema(source)

    def selected(view: CreateView, others: OtherTables, without: Collection[str]) -> pa.Schema | None:
        kept = tuple(Column(each.name, each.type) for each in schema.columns if each.name not in without)
        try:
            rest, target = TableSchema(kept), views.schema((view.database, view.table))
            return views.engine.select(view.select, source, _no_rows(rest), rest, target, others).schema
        except ClickHouseError:
            return None

    for view in views:
        if isinstance(view, CreateView) and source_of(view) == source and source in views.links.of(view):
            if not await workers.run("check view", partial(_may_read, view, dropped)):
                continue
            others = {name: views.empty_snapshot(name) for name in view.joined if views.find(name)}
            before = await workers.run("check view", partial(selected, view, others, ()))
            if before != await workers.run("check view", partial(selected, view, others, dropped)):
                raise AlterOfColumnIsForbidden(
                    f"Trying to ALTER DROP column {', '.join(sorted(dropped))} which is referenced by materialized "
                    f"view {view.database}.{view.table}: drop the view or change it with MODIFY QUERY first"
                )


def _may_read(view: CreateView, columns: Collection[str]) -> bool:
    """Return False if the text of a view shows that it needs none of these columns, which saves two analyses."""
    nodes = list(walk(parse(view.select)))
    if view.joined or any(node["type"].endswith(("Asterisk", "Matcher")) or node.get("is_natural") for node in nodes):
        return True
    names = [node["name"].split(".") for node in nodes if node["type"] == "Identifier"]
    # `a.b` may be read with its table or an alias in front, with a subcolumn behind it, or as all of `a`.
    pieces, ends = {piece for name in names for piece in name}, {name[-1] for name in names}
    return any(column.rpartition(".")[2] in pieces or not ends.isdisjoint(column.split(".")) for column in columns)


def _all_read(names: tuple[Name, ...], views: Views) -> list[Name]:
    """Return the names, and those that plain views among them read, directly or not."""
    found = list(names)
    for name in found:
        if isinstance(view := views.get(name), CreatePlainView):
            found.extend(each for each in view.joined if each not in found)
    return found


async def _checked_view(view: CreateView, views: Views, workers: Workers, converts: bool) -> CreateView:
    engine, source = views.engine, source_of(view)
    if _never_runs(view, views):
        return replace(view, columns=view.columns or _target_columns(view, views))
    for database, table in _all_read((source, *view.joined), views):
        if database == "system":
            raise NotImplementedInModel(f"A materialized view cannot read system.{table}: copy its rows to a table")
    if isinstance(view, CreateRefreshableView):
        check_target(view, views)
        # An aggregate of no rows may fail, so the SELECT must not run.
        source, text = view.no_source, f"SELECT * FROM ({view.select}) LIMIT 0"
        source_schema = _ONE_COLUMN
    elif not view.source_table:
        raise NotImplementedInModel("The SELECT of a materialized view must read a table: use CREATE VIEW instead")
    elif source in _all_read(view.joined, views):
        raise NotImplementedInModel(
            f"A materialized view cannot read its source {'.'.join(source)} through another view, which would lack "
            "the inserted rows: read a table that another materialized view fills"
        )
    elif view.ignores_extra_columns and view.columns:
        return view  # as in a dump, whose view may have outlived a column or a table
    else:
        text = view.select
        source_schema = with_queue_columns(views.storage_schema(source), engine_name(views.definition(source)))
    if view.inner is None:
        if (last := views.written((view.target_database, view.target_table))[-1]) not in views.distributed:
            views.storage(last)
        target = views.storage_schema((view.target_database, view.target_table))
    else:
        target = await workers.run("compile table", partial(compile_schema, view.inner))
    others = {name: views.empty_snapshot(name) for name in view.joined}
    select = partial(engine.select, text, source, _no_rows(source_schema), source_schema, others=others)
    columns = await workers.run("check view", partial(_selected_columns, view, select, target, converts))
    return replace(view, columns=view.columns or columns)


def _selected_columns(
    view: CreateView, select: Callable[[TableSchema], pa.Table], target: TableSchema, converts: bool
) -> tuple[ColumnDefinition, ...]:
    """Return the columns of the SELECT, which `select` converts to the types of a target.

    ClickHouse prepares these conversions without running them, so that of an aggregate state fails only in an insert
    (InterpreterCreateQuery.cpp, `validateMaterializedViewColumnsAndEngine`).
    """
    try:
        return _columns(view, select(target).schema, target)
    except ClickHouseError:
        own = _own_types(select(_ONE_COLUMN).schema)
    unconverted = {name for name, text in own.items() if not converts or text.startswith("AggregateFunction(")}
    columns = (Column(c.name, parse_type(own[c.name])) if c.name in unconverted else c for c in target.columns)
    target = TableSchema(tuple(columns))
    return _columns(view, select(target).schema, target)


def _own_types(selected: pa.Schema) -> dict[str, str]:
    return {name.decode(): text.decode() for name, text in (selected.metadata or {}).items()}


def _never_runs(view: CreateView, views: Views) -> bool:
    """Such a SELECT is not analyzed. An insert that would trigger it is refused."""
    if isinstance(view, CreateRefreshableView) and not views.refreshes:
        return True
    names = (source_of(view), *view.joined, (view.target_database, view.target_table))
    return any(map(views.unknown_structure, names))


def _target_columns(view: CreateView, views: Views) -> tuple[ColumnDefinition, ...]:
    target = (view.target_database, view.target_table)
    if views.unknown_structure(target):
        return UNKNOWN_COLUMNS
    return tuple(ColumnDefinition(each.name, each.type.text) for each in views.schema(target).ordinary.columns)


def _columns(view: CreateView, selected: pa.Schema, target: TableSchema) -> tuple[ColumnDefinition, ...]:
    own_types = _own_types(selected)
    if view.ignores_extra_columns and (known := [each for each in selected if each.name in target]):
        selected = pa.schema(known)
    for name in selected.names:
        if name not in target:
            raise ThereIsNoColumn(
                f"SELECT query outputs column with name {name!r}, which is not found in the target table "
                f"{view.target_database}.{view.target_table}.{did_you_mean(name, target.names)} Use AS to match a "
                "target column, or set allow_materialized_view_with_bad_select = 1"
            )
    # A column without chunks would not be converted, so a wrong type would pass.
    conform(pa.table([pa.chunked_array([pa.array([], each.type)]) for each in selected], schema=selected), target)
    return tuple(
        ColumnDefinition(name, _shown_type(own_types.get(name, ""), target.column(name))) for name in selected.names
    )


def _shown_type(selected: str, stored: Column) -> str:
    """Return the SELECT's type, or the target's if that is unknown or one that no table can have."""
    try:
        return parse_type(selected).text
    except ClickHouseError:
        return stored.type.text


def _no_rows(schema: TableSchema) -> pa.Table:
    return schema.stored.arrow_schema.empty_table()
