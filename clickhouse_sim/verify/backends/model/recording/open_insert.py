"""Keep the live insert open between finding its tables and views, and writing to them.

As in ClickHouse, the insert keeps the views and queries that it found, and each table under any later name. A table
that was dropped meanwhile refuses the rows if it is replicated, and otherwise takes them with it. RENAME, EXCHANGE,
ALTER and mutations do not wait for the insert. `test_migrations_with_a_writer.py` shows each rule on ClickHouse.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

import pyarrow as pa

from clickhouse_sim.verify.backends.model.recording.attribution import current_origins
from clickhouse_sim.verify.backends.model.trial import Trial
from clickhouse_sim.verify.history.statements import Sender, Statement
from replica.api.commands import BlockOutcome, Command, DetachTable, DropTable
from replica.api.commands.inserts import accepted
from replica.api.errors import TableIsReadOnly
from replica.api.rows import InsertBlock
from replica.cluster.distributed.table import DistributedTable
from replica.dedup.tokens import SourceToken
from replica.replication.insert.dependents import Dependent, Passage, Route, Sharded
from replica.replication.insert.memory_sink import prepare_for_views
from replica.replication.insert.sink import push_to_views
from replica.replication.state.memory import MemoryTable
from replica.replication.state.replicated import TableState
from replica.schema import TableSchema
from replica.server.engines.replicated_merge_tree import ReplicatedTable
from replica.server.engines.views import Name, Table, Views
from replica.server.engines.writes import Writes
from replica.storage.runtime.environment import Workers


class HoldingWrites(Writes):
    """The inserts of one server. The live insert waits for `OtherClient.opened`."""

    def __init__(self, trial: Trial, views: Views, workers: Workers, release: str) -> None:
        super().__init__(views, workers, release)
        self._trial = trial
        self._used: dict[str, str] = {}  # the UUID of each table and view of the open insert, by its name back then

    def uses(self, names: Iterable[Name]) -> bool:
        """Return True if an open insert uses one of the tables or views that have these names now."""
        return any(found.uuid in self._used.values() for found in map(self._views.find, names) if found)

    def is_awaited_by(self, command: Command) -> bool:
        """Return True if the command returns only after the open insert has ended."""
        is_waiting = isinstance(command, DetachTable) or (isinstance(command, DropTable) and command.sync)
        return is_waiting and self.uses([(getattr(command, "database", ""), getattr(command, "table", ""))])

    async def _write(
        self, request: InsertBlock, table: Table | MemoryTable | DistributedTable, route: Route
    ) -> BlockOutcome:
        """Hold the live insert if it is due, and then write its block to the table and views as they are by then.

        A Distributed table starts an insert on each shard, and those are held instead.
        """
        if isinstance(table, DistributedTable) or not self._is_due():
            return await super()._write(request, table, route)
        if isinstance(table, MemoryTable):
            full_name, schema = table.full_name, table.schema
        else:
            full_name, schema = table.state.full_name, table.state.structure.schema
            route = replace(route, structure=table.state.structure)
        if self._trial.conditions.others.within_swap:
            route = _without_views_of(self._trial.history.hits[0].statement, route)
        uuids = await self._hold(full_name, route)
        route = replace(route, dependents=tuple(self._followed(each, uuids) for each in route.dependents))
        current = self._table_with(uuids[full_name])
        if current is None and isinstance(table, ReplicatedTable):
            raise TableIsReadOnly(f"Table {full_name} is in readonly mode due to shutdown")
        if current is None or isinstance(current, MemoryTable):
            return await self._write_without_parts(request, current, schema, route)
        return await current.insert(request.options, request.source_number, request.block, route)

    def _is_due(self) -> bool:
        """Return True if the current task works for a live insert that is to stay open."""
        if not (self._trial.is_recording and self._trial.faults.other.holds_insert):
            return False
        statements = map(self._trial.statement_of, current_origins())
        return any(statement and statement.sender is Sender.WRITER for statement in statements)

    async def _hold(self, table: str, route: Route) -> dict[str, str]:
        """Wait until the insert may continue. Return the UUIDs that its tables and views had, by name."""
        used = {table}
        for dependent in route.dependents:
            used.update(dependent.views, [dependent.state.full_name])
        names = [name for name in self._views.names() if ".".join(name) in used]
        self._used = uuids = {".".join(name): self._views.stored(name).uuid for name in names}
        try:
            await self._trial.faults.other.opened()
        finally:
            self._used = {}
        return uuids

    def _table_with(self, uuid: str) -> Table | MemoryTable | None:
        names = (name for name in self._views.names() if self._views.stored(name).uuid == uuid)
        return next(map(self._views.storage, names), None)

    def _followed(self, dependent: Dependent, uuids: dict[str, str]) -> Dependent:
        """Return a view's target as it is now. RENAME loads a table again."""
        state = dependent.state
        if isinstance(state, Sharded):
            return dependent
        if current := self._table_with(uuids[state.full_name]):
            return replace(dependent, state=current if isinstance(current, MemoryTable) else current.state)
        if isinstance(state, TableState):
            return dependent  # it has shut down, and refuses the rows
        return replace(dependent, state=Sharded(state.full_name, self._workers, _discard))

    async def _write_without_parts(
        self, request: InsertBlock, table: MemoryTable | None, schema: TableSchema, route: Route
    ) -> BlockOutcome:
        """Write to a table in memory, or to a dropped one. Its views get the rows in both cases."""
        options, source_number, block = request.options, request.source_number, request.block
        token = SourceToken(block.num_rows, options.insert_deduplication_token, source_number)
        info, rows = await prepare_for_views(schema, self._workers, options, [token], block, route, is_async=False)
        parts = await table.append(rows, schema, options) if table else accepted(rows.num_rows)
        outcome = BlockOutcome(source_number, block.num_rows, parts)
        return await push_to_views(outcome, route.dependents, info, rows, options)


def _without_views_of(swap: Statement, route: Route) -> Route:
    """Return what an insert finds in the midst of RENAME or EXCHANGE, which takes no lock against inserts.

    It removes the dependencies of its names, renames, and then adds them again (InterpreterRenameQuery.cpp).
    """

    def is_unlinked(passage: Passage) -> bool:
        return swap.names(passage.view) or swap.names(".".join(passage.source))

    linked = (each for each in route.dependents if not any(map(is_unlinked, each.passages)))
    return replace(route, dependents=tuple(linked))


async def _discard(source_number: int, rows: pa.Table) -> BlockOutcome:
    return BlockOutcome(source_number, rows.num_rows, accepted(rows.num_rows))
