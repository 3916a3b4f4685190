"""The materialized views that a server lacks and its peers have. A view sees only the inserts into its own server."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from typing import NamedTuple

from clickhouse_sim.inspector.model.copies import is_inner
from clickhouse_sim.inspector.model.definitions import normalized, properties, refresh_mode
from clickhouse_sim.inspector.sources.discovery import TableName
from clickhouse_sim.inspector.sources.snapshot import Row, ServerReport
from clickhouse_sim.inspector.sources.system_tables import PER_SERVER
from clickhouse_sim.inspector.sources.targets import definitions_of, dependents, stated_target, view_targets


class MissingView(NamedTuple):
    """`report` has the source and not the view. Unless it `is_shared`, each server may fill a target of its own.

    `rivals` are the views into the same target that only this server has.
    """

    report: ServerReport
    name: TableName
    source: TableName
    target: TableName | None
    is_shared: bool
    rivals: list[TableName]


class Views:
    """`own` has the server's rows of system.tables, and `theirs` those of its peers."""

    def __init__(self, report: ServerReport, peers: Iterable[ServerReport]) -> None:
        self.own = definitions_of(report)
        self.theirs: dict[TableName, Row] = {}
        self._readers: dict[TableName, set[TableName]] = defaultdict(set)
        for peer in peers:
            for name, row in definitions_of(peer).items():
                self.theirs.setdefault(name, row)
                self._readers[name] |= dependents(row)

    def lacking(self, source: TableName) -> list[TableName]:
        """Return the views of the table that the server lacks, also under another name, and that nothing excuses."""
        present = dependents(self.own[source]) if source in self.own else set()  # a file may lack their rows
        views = sorted(self._readers[source].difference(present, self.own))
        return [view for view in views if not (self._is_excused(view) or self._has_twin(view))]

    def is_local(self, view: TableName) -> bool:
        return view in self.theirs and self.theirs[view]["comment"] == PER_SERVER

    def _is_excused(self, view: TableName) -> bool:
        """A refreshable view reads its source, whichever server got the inserts."""
        is_refreshable = view in self.theirs and bool(refresh_mode(self.theirs[view]["create_table_query"]))
        return is_refreshable or self.is_local(view)

    def rivals(self, view: TableName) -> list[TableName]:
        """Return the views into the same target that only this server has. One may have replaced the other."""
        target = self.target(view)
        extra = (name for name in self.own if name not in self.theirs)
        return [name for name in extra if target and stated_target(self.own[name]["create_table_query"]) == target]

    def _has_twin(self, view: TableName) -> bool:
        return any(_select(self.own[name]) == _select(self.theirs[view]) for name in self.rivals(view))

    def target(self, view: TableName) -> TableName | None:
        """Return the table that a view of the peers writes to, which may be its inner one."""
        row = self.theirs.get(view)
        if row is None or row["engine"] != "MaterializedView":
            return None
        inner = min(view_targets(row).intersection(self.theirs), default=None)
        return stated_target(row["create_table_query"]) or inner

    def owner(self, inner: TableName) -> TableName | None:
        """Return the view that creates this inner table itself."""
        rows = ((name, row) for name, row in self.theirs.items() if name[0] == inner[0])
        return next(
            (name for name, row in rows if inner[1] in (f".inner_id.{row['uuid']}", f".inner.{name[1]}")), None
        )

    def downstream(self, new: Iterable[TableName]) -> list[TableName]:
        """Return the new tables and views, with the views and targets behind them that the server lacks.

        Each comes after its source and its target, which it needs to be created.
        """
        names = list(dict.fromkeys(new))
        needs: dict[TableName, list[TableName]] = defaultdict(list)
        for name in names:
            target = self.target(name)
            behind = [view for view in self.lacking(name) if not self.rivals(view)]
            for view in behind:
                needs[view].append(name)
            if target and target not in self.own:
                first, second = (name, target) if is_inner(target) else (target, name)
                needs[second].append(first)
                behind.append(target)
            names += [each for each in behind if each not in names]
        ordered: list[TableName] = []

        def add(name: TableName) -> None:
            for needed in needs.pop(name, ()):
                add(needed)
            if name not in ordered:
                ordered.append(name)

        for name in names:
            add(name)
        return ordered


def _select(row: Row) -> tuple[str, ...]:
    return normalized(properties(row["create_table_query"]).get("the query", ""))
