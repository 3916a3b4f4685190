"""Run the SELECT of a materialized view over one inserted block."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import lru_cache, partial

import pyarrow as pa

from clickhouse_sim.sql.query.results.result import QueryResult
from clickhouse_sim.sql.query.selected import selected_rows
from clickhouse_sim.sql.query.sources.sources import GivenSource
from clickhouse_sim.sql.session.context import Context
from clickhouse_sim.sql.session.query_settings import checked_settings, view_settings
from clickhouse_sim.sql.session.setting_rules import refuse_settings
from clickhouse_sim.sql.text.references import TableName
from replica.api.errors import NotFoundColumnInBlock
from replica.definition.expression.engine_evaluator import non_deterministic_functions
from replica.definition.sql_engine.memo import Memo
from replica.definition.sql_engine.rows import arrow_stream, describe
from replica.definition.sql_engine.syntax import children, parse, to_sql, walk
from replica.schema import Column, TableSchema, parse_type
from replica.storage.runtime.environment import OtherTables, Snapshot

_KEPT_BLOCK_BYTES = 2**17
_ENTRY_BYTES = 2**14  # a guess for the texts and schemas
_RESULTS = Memo[pa.Table](2**23)
_UNFLAGGED = ("sleep", "grouparraysample")  # system.functions does not show that these differ from the repeatable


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
        run = partial(self._run, select, source, rows, schema, target, others, settings)
        if others or rows.nbytes > _KEPT_BLOCK_BYTES or not _is_repeatable(select, schema):
            return run()
        # The replicas of one process check the same view, and the runs of a verification send it the same rows.
        key = (select, source, bytes(arrow_stream(rows)), schema, target, tuple(settings))
        return _RESULTS.get(key, run, lambda result: _ENTRY_BYTES + rows.nbytes + result.get_total_buffer_size())

    def _run(
        self,
        select: str,
        source: tuple[str, str],
        rows: pa.Table,
        schema: TableSchema,
        target: TableSchema,
        others: OtherTables | None,
        settings: Sequence[tuple[str, str]],
    ) -> pa.Table:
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


@lru_cache(maxsize=256)
def _is_repeatable(select: str, schema: TableSchema) -> bool:
    """Return whether the same rows are sure to give the same result again, and nothing else happens meanwhile."""
    aliases = (f"SELECT {column.default}" for column in schema.columns if column.default_kind == "ALIAS")
    nodes = [node for text in (select, *aliases) for node in walk(parse(text))]
    calls = {node["name"].lower() for node in nodes if node["type"] == "Function"}
    if any("table_function" in node for node in nodes) or any(call.startswith(_UNFLAGGED) for call in calls):
        return False
    calls.discard("arrayjoin")  # it is flagged only because it changes the number of rows
    return not calls or calls.isdisjoint(non_deterministic_functions())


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
