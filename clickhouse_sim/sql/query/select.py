"""A parsed SELECT or EXPLAIN."""

from __future__ import annotations

from dataclasses import dataclass, field, replace

from clickhouse_sim.sql.query.results.answer import Answer
from clickhouse_sim.sql.query.results.constant_results import is_constant
from clickhouse_sim.sql.query.results.result import QueryResult
from clickhouse_sim.sql.query.sources.inner_settings import SEQUENTIAL
from clickhouse_sim.sql.query.sources.sources import ClusterSource, Source
from clickhouse_sim.sql.query.sources.znode_paths import ZOOKEEPER, path_expressions
from clickhouse_sim.sql.servers import OneServer, Replica, Servers
from clickhouse_sim.sql.session.cancellation import Cancellation
from clickhouse_sim.sql.session.context import Context
from clickhouse_sim.sql.session.query_settings import view_settings
from clickhouse_sim.sql.session.session import parse_change
from clickhouse_sim.sql.session.setting_rules import refuse_settings
from clickhouse_sim.sql.text.references import TableName, references, table_references
from replica.api.errors import NotImplementedInModel, SqlSyntaxError
from replica.definition.expression.settings import function_settings
from replica.definition.sql_engine.syntax import Node, children, parse, to_sql, walk

_KEPT_OUTLINES, _KEPT_CHARACTERS = 256, 20_000
_OUTLINES: dict[tuple[str, str], tuple[Query, bool]] = {}


@dataclass(frozen=True, slots=True)
class Query:
    """A query, and the tables that it reads."""

    sql: str
    tables: tuple[TableName, ...]
    sequential_consistency: bool = False
    context: Context = field(default_factory=Context, hash=False)
    # Saves parsing `sql` again. It is not an argument, so that `replace(query, sql=…)` cannot keep a stale tree.
    _tree: Node | None = field(default=None, init=False, repr=False, compare=False)

    def result(self, source: Source, cancellation: Cancellation | None = None) -> QueryResult:
        if isinstance(source, ClusterSource):
            source = replace(source, settings=function_settings(view_settings(self.context.changed_settings)))
        return QueryResult(self._tree or self.sql, self.context, source, cancellation or Cancellation())


def parse_select(text: str) -> Query:
    """Raises SqlSyntaxError, and as `query_of`."""
    tree = parse(text)
    if tree["type"] != "SelectWithUnionQuery":
        raise SqlSyntaxError(f"not a SELECT: {text}")
    tree.pop("format_ast", None)
    return query_of(tree, parse_change(tree.pop("settings_ast", {})).applied_to(Context()))


def query_of(tree: Node, context: Context) -> Query:
    """Raises the errors of its settings, and BadArguments for system.zookeeper without a path."""
    if tree["type"] == "ExplainQuery" and tree.get("query", {}).get("type") != "SelectWithUnionQuery":
        raise NotImplementedInModel("EXPLAIN is supported only for SELECT")
    for last in children(tree, "list_of_selects")[-1:]:
        context = parse_change(last.pop("settings", {})).applied_to(context)
    selects = [node for node in walk(tree) if node["type"] == "SelectQuery" and "settings" in node]
    inner = [parse_change(each["settings"]).applied_to(context) for each in selects]
    sql = to_sql(tree)
    outline, may_be_remembered = _outline(sql, context.database, tree)
    query = replace(
        outline,
        sequential_consistency=any(each.is_on(SEQUENTIAL) for each in (context, *inner)),
        context=context,
    )
    if TableName("system", "events") in query.tables:
        refuse_settings("system.events", context.settings)
    if not may_be_remembered:  # a result is found by the query's text
        object.__setattr__(query, "_tree", tree)
    return query


def _outline(sql: str, database: str, tree: Node) -> tuple[Query, bool]:
    """Return what the text alone determines, and whether it is constant. Clients repeat it, so a few are kept."""
    if known := _OUTLINES.get((sql, database)):
        return known
    for each in references(tree, database):
        if each.name == ZOOKEEPER:
            path_expressions(each)  # raises without a path
    query = Query(sql, tuple(sorted(table_references(tree, database))))
    if len(_OUTLINES) >= _KEPT_OUTLINES:
        _OUTLINES.clear()
    if len(sql) > _KEPT_CHARACTERS:
        return query, False
    _OUTLINES[sql, database] = found = query, is_constant(tree)
    return found


def result_of(query: Query, servers: Servers, cancellation: Cancellation) -> QueryResult:
    return query.result(ClusterSource(servers, query.sequential_consistency), cancellation)


def answer(query: Query, client: Replica) -> Answer:
    """Run a query over the tables of one replica."""
    return result_of(query, OneServer(client), Cancellation()).answer()
