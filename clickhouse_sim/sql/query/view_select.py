"""Run the SELECT of a materialized view over one inserted block."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import pyarrow as pa

from clickhouse_sim.sql.query.results.result import QueryResult
from clickhouse_sim.sql.query.selected import selected_rows
from clickhouse_sim.sql.query.sources.sources import GivenSource
from clickhouse_sim.sql.session.context import Context
from clickhouse_sim.sql.session.query_settings import checked_settings, view_settings
from clickhouse_sim.sql.session.setting_rules import refuse_settings
from clickhouse_sim.sql.text.references import TableName
from replica.api.errors import NotFoundColumnInBlock
from replica.definition.sql_engine.rows import describe
from replica.definition.sql_engine.syntax import children, parse, to_sql, walk
from replica.schema import Column, TableSchema, parse_type
from replica.storage.runtime.environment import OtherTables, Snapshot


class ViewEngine:
    """The adapter of `replica.storage.runtime.environment.QueryEngine`.

    `defaults` are the settings of a SELECT that no INSERT has started, such as that of a refresh or a dictionary.
    """

    def __init__(self, defaults: Mapping[str, str] | None = None) -> None:
        self._defaults = tuple((defaults or {}).items())

    def select(
        self,
        select: str,
        source: tuple[str, str],
        rows: pa.Table,
        schema: TableSchema,
        target: TableSchema,
        others: OtherTables | None = None,
        settings: Sequence[tuple[str, str]] | None = None,
    ) -> pa.Table:
        settings = self._defaults if settings is None else settings
        if rows.num_rows:  # without rows, the caller is validating a materialized view or reading a plain one
            select = _first_branch(select)
            if others:
                refuse_settings("a materialized view that reads another table", dict(settings))
            else:
                _refuse_virtual_columns(select, schema)
        joined = {TableName(*name): Snapshot(*each) for name, each in (others or {}).items()}
        tables = {name: (each.rows, each.schema) for name, each in joined.items()}
        clauses = {name: each.clauses or _clauses(each.copy_engine) for name, each in joined.items()}
        tables[TableName(*source)], clauses[TableName(*source)] = (rows, schema), {"is_inserted": "1"}
        context = Context(source[0], dict(view_settings(checked_settings(dict(settings)))))
        result = QueryResult(select, context, GivenSource(tables, None, clauses))
        with result.staged(keeps_blocks=True) as (connection, sql):
            described = describe(connection, sql)
            columns = tuple(
                Column(name, target.column(name).type if name in target else parse_type(text))
                for name, text in described
            )
            selected = selected_rows(connection, sql, TableSchema(columns))
            return selected if rows.num_rows else selected.replace_schema_metadata(dict(described))


def _clauses(copy_engine: str) -> dict[str, str]:
    return {"mirror_engine": copy_engine} if copy_engine else {}


def _refuse_virtual_columns(select: str, schema: TableSchema) -> None:
    """An inserted block has none in ClickHouse, unlike the Memory table that holds it in the mirror."""
    names = {name for name in ("_database", "_table") if name in select and name not in schema}
    nodes = list(walk(parse(select))) if names else []
    read = {node["name"].rpartition(".")[2] for node in nodes if node["type"] == "Identifier"}
    if missing := (names & read) - {node.get("alias") for node in nodes}:
        raise NotFoundColumnInBlock(f"Not found column {min(missing)} in the inserted block: use a constant instead")


def _first_branch(select: str) -> str:
    """An insert runs only the first SELECT of a view's UNION (ClickHouse: SelectQueryDescription.cpp)."""
    if "UNION" not in select.upper():
        return select
    tree = parse(select)
    while branches := children(tree, "list_of_selects"):
        tree = branches[0]
    return to_sql(tree)
