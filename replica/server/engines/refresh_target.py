"""Which tables a refreshable view may write to (ClickHouse: StorageMaterializedView.cpp)."""

from __future__ import annotations

from replica.api.commands import CreateRefreshableView, Definition, Refresh
from replica.api.errors import BadArguments, NotImplementedInModel
from replica.definition.metadata.clauses import engine_name
from replica.server.engines.views import Views


def check_target(view: CreateRefreshableView, views: Views) -> None:
    """Raises ClickHouseError unless the view appends, or it alone replaces a table that can be replaced."""
    check_schedule(view.refresh)
    if view.refresh.append:
        return
    target = (view.target_database, view.target_table)
    check_replaceable(view.inner or views.definition(target))
    for other in views:
        if (
            isinstance(other, CreateRefreshableView)
            and not other.refresh.append
            and (other.target_database, other.target_table) == target
            and (other.database, other.table) != (view.database, view.table)
        ):
            raise BadArguments(
                f"Table {'.'.join(target)} is already a target of another refreshable materialized view: "
                f"{other.database}.{other.table}. Drop that view, or add APPEND"
            )


def check_schedule(refresh: Refresh) -> None:
    if refresh.depends_on and not refresh.is_every:
        raise NotImplementedInModel("DEPENDS ON is supported only with REFRESH EVERY: use that")


def check_replaceable(table: Definition) -> None:
    engine = engine_name(table)
    if engine.startswith("Replicated"):
        raise BadArguments(
            "A refreshable materialized view without APPEND cannot have a replicated table in an Atomic database, "
            "because a refresh would replace it on one replica only: add APPEND, or use a non-replicated engine"
        )
    if not engine.endswith("MergeTree") and engine not in ("Memory", "Null"):
        raise NotImplementedInModel(
            f"REFRESH without APPEND is not supported for a target with engine {engine}: use MergeTree or Memory"
        )
