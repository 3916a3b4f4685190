"""The CREATE statements of views, Alias and Distributed tables, as ClickHouse prints them (ASTCreateQuery.cpp)."""

from __future__ import annotations

from collections.abc import Sequence

from replica.api.commands import ColumnDefinition, CreatePlainView, CreateRefreshableView, CreateView, Dependent
from replica.definition.metadata.clauses import (
    column_text,
    comment_clause,
    elements_text,
    engine_full,
    qualified,
    words,
)


def create_dependent_query(definition: Dependent, columns: Sequence[ColumnDefinition]) -> str:
    """Return the statement on one line. An Alias without a target has no columns."""
    name, comment = qualified(definition.database, definition.table), comment_clause(definition.comment)
    listed = f"({', '.join(map(column_text, columns))})" if columns else ""
    if isinstance(definition, CreatePlainView):
        return words("CREATE VIEW", name, listed, comment, "AS", definition.select)
    if not isinstance(definition, CreateView):
        return words("CREATE TABLE", name, listed, "ENGINE =", engine_full(definition), comment)
    if definition.inner is None:
        target = words("TO", qualified(definition.target_database, definition.target_table), listed)
    else:
        target = f"{elements_text(definition.inner)} ENGINE = {engine_full(definition.inner)}"
    refresh = definition.refresh.text if isinstance(definition, CreateRefreshableView) else ""
    return words("CREATE MATERIALIZED VIEW", name, refresh, target, comment, "AS", definition.select)
