"""Decide what ClickHouse leaves open about a result: the order of ties, and where a timeout ends it."""

from __future__ import annotations

from clickhouse_sim.faults.catalog import FAULTS, Effect
from clickhouse_sim.faults.results import cut_short, queries, with_ties_ordered
from clickhouse_sim.sql.statements import Parsed
from clickhouse_sim.verify.history.schedule import Conditions
from clickhouse_sim.verify.history.statements import History, Statement
from replica.api.commands import CreatePlainView
from replica.engines.views import Views


class Results:
    """Each `reordered-result` reverses the ties. After any other fault, a read that is repeated has them reversed."""

    def __init__(self, conditions: Conditions, history: History) -> None:
        self._history = history
        self._reorders_repeats = conditions.reorders_repeats
        self._is_reordering = any(due.fault.effect is Effect.REORDER_RESULT for due in conditions.schedule)
        self._first_reads: dict[str, Statement] = {}

    def altered(self, statement: Statement, parsed: Parsed, views: Views) -> Parsed:
        """Return what to execute in place of the statement. This runs in the client's thread."""
        hits = self._history.hits
        if statement.fault and (fault := FAULTS[statement.fault]).effect is Effect.CUT_RESULT:
            parsed, is_reversed = cut_short(parsed, fault.rows), True  # any row may be the first to be read
        elif self._is_reordering and statement.has_limit:
            is_reversed = sum(hit.injection.fault.effect is Effect.REORDER_RESULT for hit in hits) % 2 == 1
        elif self._reorders_repeats and self._is_repeated(statement, parsed) and hits:
            is_reversed = True
        else:
            return parsed
        selects = {view.table: view.select for view in list(views) if isinstance(view, CreatePlainView)}
        statement.is_reordered = is_reversed
        return with_ties_ordered(parsed, selects, is_reversed=is_reversed)

    def _is_repeated(self, statement: Statement, parsed: Parsed) -> bool:
        """Return True if the program has already received rows of tables for this query."""
        for sql, _ in queries(parsed) if statement.is_read else ():
            first = self._first_reads.get(sql)
            if first and first.has_result:
                return bool(first.reads)
            self._first_reads[sql] = statement
        return False
