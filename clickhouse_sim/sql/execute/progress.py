"""Follow one statement for system.processes and system.query_log."""

from __future__ import annotations

import string
from collections.abc import Callable
from dataclasses import dataclass, replace

import pyarrow as pa

from clickhouse_sim.access.redaction import HIDDEN, is_secret, without_passwords
from clickhouse_sim.sql.query.select import Query
from clickhouse_sim.sql.session.cancellation import Cancellation
from clickhouse_sim.sql.session.context import Context
from clickhouse_sim.sql.statements.create.create import DerivedCreate
from clickhouse_sim.sql.statements.insert.insert import InsertSelect, InsertStatement
from clickhouse_sim.sql.statements.parse import Parsed
from replica.api.errors import ClickHouseError, QueryWasCancelled
from replica.api.fault_points import ConnectionDropped, Point
from replica.storage.telemetry.query_log import NEVER_ARRIVED, QUERY_START, QueryReport

NATIVE, HTTP = 1, 2
_LONGEST_TEXT = 100_000  # log_queries_cut_to_length
_KINDS = {
    **dict.fromkeys(("With", "From", ""), "Select"),
    **dict.fromkeys(("Truncate", "Detach"), "Drop"),
    **dict.fromkeys(("Attach", "Replace"), "Create"),
    "Exchange": "Rename",
    "Desc": "Describe",
    "Kill": "KillQuery",
}


@dataclass
class Summary:
    """The progress so far."""

    read_rows: int = 0
    read_bytes: int = 0
    written_rows: int = 0
    written_bytes: int = 0
    result_rows: int = 0

    def add_written(self, block: pa.Table) -> None:
        """As in ClickHouse, rows count as written even if they are deduplicated."""
        self.read_rows = self.result_rows = self.written_rows = self.written_rows + block.num_rows
        self.read_bytes = self.written_bytes = self.written_bytes + block.nbytes


class Progress:
    """Passes the start and the end of a statement to `report`. The statement's runner updates `summary`."""

    def __init__(
        self,
        cancellation: Cancellation | None = None,
        report: Callable[[QueryReport, Progress], object] = lambda query, progress: None,
        interface: int = 0,
        user_agent: str = "",
    ) -> None:
        self.summary = Summary()
        self.cancellation = cancellation or Cancellation()
        self.error: ClickHouseError | None = None  # one that the client gets after a part of the result
        self._report = report
        self._query = QueryReport(QUERY_START, "", "", "", "", "", {}, {}, interface, _text(user_agent))
        self._counts_reads = bool(interface)
        self._is_received = self._has_started = self._has_secrets = False

    def received(self, sql: str, context: Context) -> None:
        shown = without_passwords(sql)
        self._is_received, self._has_secrets = True, shown != sql
        self._query = replace(self._query, query=_text(shown), query_id=_text(context.query_id))
        self._note(context)

    def started(self, parsed: Parsed) -> None:
        word = parsed.sql[: len(parsed.sql) - len(parsed.sql.lstrip(string.ascii_letters))].title()
        is_insert = any(isinstance(step, InsertStatement) for step in parsed.steps)
        self._query = replace(self._query, query_kind="Insert" if is_insert else _KINDS.get(word, word))
        queries = [step.query if isinstance(step, InsertSelect) else step for step in parsed.steps]
        self._note(next((each.context for each in queries if isinstance(each, Query)), parsed.context))
        self._counts_reads &= not any(isinstance(step, InsertSelect | DerivedCreate) for step in parsed.steps)
        self._has_started = True
        self._report(self.state(), self)

    def ended(self, problem: BaseException | None) -> None:
        if not self._is_received:
            return
        query, problem = replace(self.state(), type="QueryFinish"), problem or self.error
        lost_at = problem.point if isinstance(problem, ConnectionDropped) else None
        if lost_at is Point.INSERT_RECEIVED and not self.summary.written_rows:
            query = replace(query, type=NEVER_ARRIVED)
        elif problem is not None and lost_at is not Point.BEFORE_RESPONSE:
            other = ClickHouseError if isinstance(problem, Exception) else QueryWasCancelled
            error = problem if isinstance(problem, ClickHouseError) else other(type(problem).__name__)
            message = HIDDEN if self._has_secrets else _text(error.message)  # it may quote the statement
            query = replace(
                query,
                type="ExceptionWhileProcessing" if self._has_started else "ExceptionBeforeStart",
                exception_code=error.code,
                exception=f"Code: {error.code}. DB::Exception: {message.removesuffix('.')}. ({error.name})",
            )
        self._report(query, self)

    def state(self) -> QueryReport:
        counts = {name: n for name, n in vars(self.summary).items() if self._counts_reads or "read" not in name}
        return replace(self._query, counts=counts)

    def cancel(self) -> None:
        self.cancellation.cancel()

    def _note(self, context: Context) -> None:
        settings = {
            _text(name): HIDDEN if is_secret(name) else _text(text) for name, text in context.settings.items()
        }
        self._query = replace(
            self._query, user=_text(context.user), current_database=_text(context.database), settings=settings
        )


def _text(text: str) -> str:
    return text[:_LONGEST_TEXT].encode(errors="replace").decode()
