"""Decide what ClickHouse leaves open about a result: the order of ties, and where a timeout ends it."""

from __future__ import annotations

from clickhouse_sim.faults.catalog import FAULTS, Effect
from clickhouse_sim.faults.results import cut_short, queries, with_ties_ordered
from clickhouse_sim.sql.query.select import Query
from clickhouse_sim.sql.statements.parse import Parsed
from clickhouse_sim.sql.text.references import TableName
from clickhouse_sim.verify.history.conditions import BackendConditions, Reversal
from clickhouse_sim.verify.history.statements import History, Statement
from replica.api.commands import CreatePlainView
from replica.server.engines.views import Views

_CATALOGS = ("system", "information_schema", "INFORMATION_SCHEMA")


def view_queries(views: Views) -> dict[TableName, str]:
    plain_views = [view for view in list(views) if isinstance(view, CreatePlainView)]
    return {TableName(view.database, view.table): view.select for view in plain_views}


class Results:
    """Each `reordered-result` reverses the ties. Under other faults, the `Reversal` of the run decides."""

    def __init__(self, conditions: BackendConditions, history: History) -> None:
        self._history = history
        self._reversal = conditions.servers.reversal
        self._is_reordering = any(due.fault.effect is Effect.REORDER_RESULT for due in conditions.schedule)
        self._first_reads: dict[str, Statement] = {}

    def altered(self, statement: Statement, parsed: Parsed, views: Views) -> Parsed:
        """Return what to execute in place of the statement. This runs in the client's thread."""
        hits = self._history.hits
        if statement.fault and (fault := FAULTS[statement.fault]).effect is Effect.CUT_RESULT:
            parsed, is_reversed = cut_short(parsed, fault.rows), True  # any row may be the first to be read
        elif self._is_reordering and statement.has_limit:
            is_reversed = sum(hit.injection.fault.effect is Effect.REORDER_RESULT for hit in hits) % 2 == 1
        elif self._is_reversed(statement, parsed):
            is_reversed = True
        else:
            return parsed
        statement.is_rewritten, statement.is_reordered = True, is_reversed
        return with_ties_ordered(parsed, view_queries(views), is_reversed=is_reversed)

    def _is_reversed(self, statement: Statement, parsed: Parsed) -> bool:
        for query in (step for step in parsed.steps if isinstance(step, Query) and any(queries(parsed))):
            if self._reversal is Reversal.BEFORE_FAULT:
                return not self._history.hits and any(name.database not in _CATALOGS for name in query.tables)
            first = self._first_reads.get(query.sql)
            if first and first.has_result:
                return self._reversal is Reversal.REPEATED and bool(first.reads and self._history.hits)
            self._first_reads[query.sql] = statement
        return False
