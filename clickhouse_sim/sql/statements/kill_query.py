"""KILL QUERY (ClickHouse: InterpreterKillQueryQuery.cpp)."""

from __future__ import annotations

import time
from dataclasses import dataclass

from clickhouse_sim.sql.query.results.answer import Answer
from clickhouse_sim.sql.query.select import Query, answer, query_of
from clickhouse_sim.sql.servers import Replica, Servers
from clickhouse_sim.sql.session.cancellation import Cancellation
from clickhouse_sim.sql.session.context import Context
from replica.api.commands import KillQuery
from replica.api.errors import error_class
from replica.api.rows import Scan
from replica.definition.sql_engine.syntax import Node, parse, to_sql

_COLUMNS = ("kill_status", "query_id", "user", "query")
_POLL_SECONDS = 0.05


@dataclass(frozen=True, slots=True)
class KillQueries:
    """`query` selects from system.processes. With `test`, nothing is killed; with `sync`, it waits for the end."""

    query: Query
    test: bool
    sync: bool

    def run(self, servers: Servers, context: Context, cancellation: Cancellation, *, on_cluster: bool) -> Answer:
        """Raises NOTHING_TO_KILL."""
        rows: list[tuple[object, ...]] = []
        for member in [each for each in servers.members() if each.address] if on_cluster else [servers.local()]:
            with servers.connect(member) as replica:
                found = [row for row in answer(self.query, replica).rows if row[0] != context.query_id]
                if not self.test:
                    for row in found:
                        replica.execute(KillQuery(str(row[0])))
                rows += [(self._status(replica, str(row[0]), cancellation), *row) for row in found]
        if not (rows or self.test or on_cluster):
            check_noop("query", context)
        return Answer(_COLUMNS, tuple(rows))

    def _status(self, replica: Replica, query_id: str, cancellation: Cancellation) -> str:
        if not self.sync or self.test:
            return "unknown_status" if self.test else "waiting"
        while query_id in _cancelled(replica):
            cancellation.check()
            time.sleep(_POLL_SECONDS)
        return "finished"


def check_noop(noun: str, context: Context) -> None:
    """Call if KILL has found nothing. Raises NOTHING_TO_KILL unless the settings allow that."""
    if context.is_on("kill_throw_if_noop", default=True):
        raise error_class(785, "NOTHING_TO_KILL")(f"No {noun} to kill. To allow that, set kill_throw_if_noop = 0")


def _cancelled(replica: Replica) -> list[str]:
    rows = replica.scan(Scan("system", "processes", ["query_id", "is_cancelled"])).to_pylist()
    return [row["query_id"] for row in rows if row["is_cancelled"]]


def parse_kill_query(tree: Node, context: Context) -> KillQueries:
    select = f"SELECT {', '.join(_COLUMNS[1:])} FROM system.processes WHERE {to_sql(tree['where_expression'])}"
    return KillQueries(query_of(parse(select), context), bool(tree.get("test")), bool(tree.get("sync")))
