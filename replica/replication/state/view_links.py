"""The tables to which materialized views are linked (DatabaseCatalog.cpp, `view_dependencies`).

A view is fed only if it is linked to the name that its SELECT reads (InsertDependenciesBuilder.cpp, `observePath`).
RENAME takes a table's links to its new name and leaves the SELECT unchanged, so the view is then fed by no table.
EXCHANGE, REPLACE and DROP leave links with the name. Links are kept in memory only, as in ClickHouse: a restart links
every view to its source again.
"""

from __future__ import annotations

from collections.abc import Iterable

from replica.api.commands import CreateView

_Name = tuple[str, str]


def source_of(view: CreateView) -> _Name:
    return view.source_database, view.source_table


class ViewLinks:
    def __init__(self) -> None:
        self._moved: dict[str, set[_Name]] = {}  # by the view's UUID
        self.modified: set[str] = set()  # the UUIDs of those that MODIFY QUERY has linked again, by their UUID

    def of(self, view: CreateView) -> set[_Name]:
        return self._moved.get(view.uuid) or {source_of(view)}

    def rename_table(self, old: _Name, new: _Name, views: Iterable[CreateView]) -> None:
        for view in views:
            if old in (names := self.of(view)):
                self._moved[view.uuid] = names - {old} | {new}

    def attach(self, view: CreateView) -> None:
        """Link a view to its source, in addition to any renamed table."""
        self._moved[view.uuid] = self.of(view) | {source_of(view)}

    def reset(self, uuid: str) -> None:
        """Link a created or altered view to its source alone."""
        self._moved.pop(uuid, None)
        self.modified.discard(uuid)
