"""What a schema declares but a verification never runs, and the uses of it that must be refused.

Servers refuse most uses by themselves. A refreshable view works outside a verification, and is refused only here,
because its rows would depend on the clock.
"""

from __future__ import annotations

from collections.abc import Iterator, Set

from clickhouse_sim.verify.report import Cause
from replica.api.commands import STREAM_ENGINES, CreateRefreshableView, CreateSpecialTable
from replica.api.errors import OnlyDeclared
from replica.definition.metadata.clauses import engine_name
from replica.server.engines.views import Forwarder, Name, Views


def check_read(views: Views, name: Name) -> None:
    """Raise OnlyDeclared if the table lacks the rows of a refresh."""
    for view in refreshable(views):
        if name in _filled_by(view, views):
            raise _never_refreshed(name, view)


def check_write(views: Views, name: Name) -> None:
    """Raise OnlyDeclared if a refresh would replace the rows."""
    for view in refreshable(views):
        if not view.refresh.append and name in _filled_by(view, views):
            raise _never_refreshed(name, view)


def refreshable(views: Views) -> list[CreateRefreshableView]:
    return [view for view in views if isinstance(view, CreateRefreshableView)]


def replaced_tables(views: Views) -> set[Name]:
    """Return the tables whose rows come from refreshes alone."""
    return {name for view in refreshable(views) if not view.refresh.append for name in _filled_by(view, views)}


def declarations(views: Views) -> Iterator[str]:
    """Describe each table and view that does nothing."""
    for view in refreshable(views):
        yield f"refreshable view {view.database}.{view.table}"
    for table in map(views.stored, views.names()):
        if isinstance(table, CreateSpecialTable) and table.is_declared:
            yield f"{table.engine} table {table.database}.{table.table}"


def other_writers(views: Views, used: Set[str]) -> Iterator[Cause]:
    """Yield a gap for each stream or refreshable view that would add rows to one of the `used` tables."""
    writers = {
        f"refreshable view {view.database}.{view.table}": _filled_by(view, views) for view in refreshable(views)
    }
    for name in views.names():
        if (engine := engine_name(views.stored(name))) in STREAM_ENGINES:
            writers[f"{engine} table {'.'.join(name)}"] = _reached(name, views)
    for writer, names in writers.items():
        if shared := sorted(used & {".".join(name) for name in names}):
            why = f"In production, the {writer} also writes to {shared[0]}. It did not run here."
            remedy = "Check that no statement removes that writer's rows or takes them for its own."
            yield Cause("other-writer", why, f"{remedy} Or give it a table of its own.")


def _filled_by(view: CreateRefreshableView, views: Views) -> list[Name]:
    """Return the tables that a refresh of this view writes.

    Without APPEND, a refresh exchanges its target, which triggers no materialized view.
    """
    own = (view.database, view.table)
    return _reached(own, views) if view.refresh.append else [own, (view.target_database, view.target_table)]


def _reached(first: Name, views: Views) -> list[Name]:
    """Return a name and all that its rows pass to, on any shard."""
    names = [first]
    for name in names:
        following = [(view.database, view.table) for view in views.fed_by(name)]
        if isinstance(found := views.find(name), Forwarder):
            following.append((found.target_database, found.target_table))
        names += [each for each in following if each not in names]
    return names


def _never_refreshed(name: Name, view: CreateRefreshableView) -> OnlyDeclared:
    return OnlyDeclared(
        f"{'.'.join(name)} cannot be used: it gets rows from the refreshable view {view.database}.{view.table}, "
        "which verify never refreshes. To verify its query, run it as INSERT … SELECT"
    )
