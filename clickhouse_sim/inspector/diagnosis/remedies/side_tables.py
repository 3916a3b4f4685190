"""The fallback when no plan is proven: keep the rows in doubt in a side table, and compare them with the table."""

from __future__ import annotations

from itertools import count

from clickhouse_sim.access.redaction import HIDDEN
from clickhouse_sim.inspector.diagnosis.remedies.steps import Action, Step, copying
from clickhouse_sim.inspector.model.copies import Copy, plain_tables
from clickhouse_sim.inspector.model.ownership import definition_on
from clickhouse_sim.inspector.sources.discovery import TableName, sql_name
from clickhouse_sim.inspector.sources.snapshot import ServerReport
from replica.protocol.quoting import string_literal

_DATABASE = "chsim_backup"  # DDL in the table's own database may be replicated, or impossible


class SideTable:
    """A new non-replicated table for rows of `table`, on the server that the steps call `host`.

    With `may_overlap`, the same row can be loaded twice, so equal rows count as one.
    """

    def __init__(self, report: ServerReport, host: str, table: TableName, *, may_overlap: bool = False) -> None:
        self._host, self._table = host, sql_name(table)
        self._definition = Copy(report, definition_on(report, table)).definition
        names = ((_DATABASE, f"{'_'.join(table)}_{number}") for number in count(1))
        taken = plain_tables(report)
        self._side = sql_name(next(name for name in names if name not in taken))
        operator = "EXCEPT DISTINCT" if may_overlap else "EXCEPT ALL"
        self._missing = f"SELECT * FROM {self._side} {operator} SELECT * FROM {self._table}"
        self.insertion = f"INSERT INTO {self._table} {self._missing};"

    def creation(self) -> list[Step]:
        clauses = self._definition.keys + self._definition.settings if self._definition else HIDDEN
        if HIDDEN in clauses:
            clauses = ""  # recent releases copy them
        create = f"CREATE TABLE IF NOT EXISTS {self._side} AS {self._table} ENGINE = MergeTree{clauses}"
        return [self._sql(f"CREATE DATABASE IF NOT EXISTS {_DATABASE}"), self._sql(create)]

    def saving(self, partition: str) -> Step:
        """This makes hard links, and works while the table is read-only."""
        return self._sql(
            f"ALTER TABLE {self._side} REPLACE PARTITION ID {string_literal(partition)} FROM {self._table}"
        )

    def loading(self, directory: str, part: str) -> list[Step]:
        attach = self._sql(f"ALTER TABLE {self._side} ATTACH PART {string_literal(part)}")
        return [copying(self._host, self._table, directory, self._side, part), attach]

    def comparison(self) -> Step:
        return self._sql(f"SELECT count() FROM ({self._missing})")

    def _sql(self, statement: str) -> Step:
        return Step(Action.SQL, self._host, value=statement)
