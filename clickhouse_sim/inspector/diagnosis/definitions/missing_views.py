"""Find the materialized views that only some servers of a shard have, although all of them take inserts."""

from __future__ import annotations

from collections.abc import Iterator

from clickhouse_sim.inspector.model.copies import Catalog
from clickhouse_sim.inspector.model.hosts import responding
from clickhouse_sim.inspector.model.views import MissingView, Views
from clickhouse_sim.inspector.sources.discovery import TableName


def missing_views(catalog: Catalog) -> Iterator[MissingView]:
    """Yield those that are selected, or whose source or target is."""
    if "/" in catalog.snapshot.unsearched:  # an unread DDL queue may be dropping the view
        return
    for report in responding(catalog.snapshot):
        if "tables" not in report.rows:
            continue
        views = Views(report, catalog.replicas_of(report))
        for source in sorted(views.own):
            for view in views.lacking(source):
                target = views.target(view)
                if any(map(catalog.is_selected, (view, source, target or view))):
                    is_shared = _takes_inserts_anywhere(views, source) and _is_common_target(views, target)
                    yield MissingView(report, view, source, target, is_shared, views.rivals(view))


def _takes_inserts_anywhere(views: Views, source: TableName) -> bool:
    """A Null table discards what no view takes, and a view stands for its inner table."""
    for name in (source, views.target(source)):
        if name in views.own and name in views.theirs:
            engines = views.own[name]["engine"], views.theirs[name]["engine"]
            if all(engine.startswith(("Replicated", "Null")) for engine in engines):
                return True
    return False


def _is_common_target(views: Views, target: TableName | None) -> bool:
    engine = views.theirs[target]["engine"] if target in views.theirs else ""
    return engine.startswith(("Replicated", "Distributed", "Null"))
