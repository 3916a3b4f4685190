"""Run an operator's statements on the table of placeholders, which has other columns than the real one."""

from __future__ import annotations

import uuid
from collections.abc import Callable
from dataclasses import dataclass, replace
from itertools import count
from typing import Any

import pyarrow as pa

from clickhouse_sim.inspector.model.entries import decode_part
from clickhouse_sim.rehearsal.incident import Incident
from clickhouse_sim.simulation.scenarios.sql import Link, SentBlock
from clickhouse_sim.sql.session.session import Session
from clickhouse_sim.sql.statements.create.create import DerivedCreate
from clickhouse_sim.sql.statements.insert.insert import InsertStatement
from clickhouse_sim.sql.statements.parse import parse_script
from clickhouse_sim.sql.statements.show.show import Question
from replica.api import commands
from replica.api.commands import BlockOutcome, Command
from replica.api.errors import ClickHouseError
from replica.api.rows import Scan
from replica.definition.metadata.partition import PartitionKey
from replica.schema import TableSchema

# These do the same whatever the columns and rows are.
_REHEARSED = (
    commands.SystemCommand
    | commands.DropPartition
    | commands.DropPart
    | commands.AttachPartition
    | commands.DropDetached
    | commands.ForgetPartition
    | commands.FetchPartition
    | commands.KillMutation
    | commands.AlterSettings
    | commands.OptimizeTable
    | commands.DetachTable
    | commands.AttachTable
    | commands.DropTable
    | commands.CheckTable
)
_WRITES_ROWS = InsertStatement | DerivedCreate | commands.Mutate | commands.AlterTable
_NEEDS_ROWS = "it needs the real columns, the real rows or another table"


class NotRehearsed(Exception):
    """The effect of a statement cannot be computed from a snapshot. The message says why."""


class Identifiers:
    """The witness of a rehearsal, which only hands out UUIDs."""

    def __init__(self) -> None:
        self._numbers = count(1)

    def executing(self, command: Command) -> None:
        pass

    def inserting(self, sent: SentBlock) -> None:
        pass

    def inserted(self, sent: SentBlock, outcome: BlockOutcome) -> None:
        pass

    def new_uuid(self) -> str:
        return str(uuid.UUID(int=next(self._numbers), version=4))


@dataclass(frozen=True, slots=True)
class PlaceholderLink(Link):
    """Raises NotRehearsed. `before` is called with the replica and each command that is about to run."""

    incident: Incident
    before: Callable[[str, Command], None]
    refusals: list[NotRehearsed]  # of the DDL workers, which outlive the link that started them

    async def rehearse(self, sql: str, session: Session) -> None:
        """Run one statement. A query changes nothing, so it is skipped."""
        steps = [step for parsed in parse_script(sql, session.context) for step in parsed.steps]
        if any(isinstance(step, _WRITES_ROWS) for step in steps):  # they would fail on the placeholder's columns
            raise NotRehearsed(_NEEDS_ROWS)
        if not all(isinstance(step, Question) for step in steps):
            try:
                await self.run(sql, session)
            finally:
                if self.refusals:
                    raise self.refusals.pop()

    def execute(self, command: Command) -> list[dict[str, Any]]:
        if not isinstance(command, commands.Question):
            try:
                command = self._translated(command)
            except NotRehearsed as refusal:
                if not self.is_worker:
                    raise
                self.refusals[:] = [refusal]
                raise ClickHouseError(str(refusal)) from None
            self.before(self.replica, command)
        return Link.execute(self, command)

    def scan(self, request: Scan) -> pa.Table:
        """KILL MUTATION may select by the real command or failure."""
        if request.name != ("system", "mutations"):
            return Link.scan(self, request)
        found = Link.scan(self, Scan(*request.name))
        texts = {each.id: each.entry.commands for each in self.incident.table.mutations}
        server = next((each.server for each in self.incident.table.replicas if each.name == self.replica), None)
        rows = found.to_pylist()
        for row in rows:
            name = row["mutation_id"]
            name = name.decode() if isinstance(name, bytes) else name
            reported = server.mutations.get(name, {}) if server else {}
            row |= {"command": texts.get(name, ""), "latest_fail_reason": reported.get("latest_fail_reason", "")}
        return pa.Table.from_pylist(rows, found.schema).select(request.columns or found.column_names)

    def _translated(self, command: Command) -> Command:
        incident = self.incident
        name = getattr(command, "database", ""), getattr(command, "table", "")
        if name[1] and name not in (incident.name, *(each.table_name for each in incident.table.replicas)):
            raise NotRehearsed(f"it names another table than {'.'.join(incident.name)}")
        if isinstance(command, commands.CreateTable) and command.zookeeper_path:
            if "{" not in command.zookeeper_path and command.zookeeper_path.rstrip("/") != incident.table.path:
                raise NotRehearsed(f"it creates the table at another path than {incident.table.path}")
            return replace(incident.definition(self.replica), metadata_version=0)
        is_foreign = isinstance(command, commands.FetchPartition) and command.path.rstrip("/") != incident.table.path
        if is_foreign or not isinstance(command, _REHEARSED) or getattr(command, "deduplicate", False):
            raise NotRehearsed(_NEEDS_ROWS)
        values: dict[str, Any] = {"database": incident.name[0], "table": incident.name[1]} if name[1] else {}
        if value := getattr(command, "partition", ""):
            values |= {"partition": "", "partition_id": self._partition_key().id_of(value)}
        if part := decode_part(getattr(command, "part", "")):
            values["part"] = str(part)  # without the month syntax
        return replace(command, **values)

    def _partition_key(self) -> PartitionKey:
        table = self.incident.table
        lines = dict(line.partition(": ")[::2] for line in table.node("metadata").text.splitlines())
        key = f"toYYYYMM({lines['date column']})" if lines.get("date column") else lines.get("partition key", "")
        try:
            schema = TableSchema.parse(table.node("columns").text)
            return PartitionKey.compile(key, schema, allow_nullable=True, allow_floats=True)
        except ClickHouseError as error:
            raise NotRehearsed(f"the partition key cannot be evaluated ({error.message}); use PARTITION ID") from None
