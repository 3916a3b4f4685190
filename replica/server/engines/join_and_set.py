"""The Join and Set engines, with rows in memory and a copy on disk (StorageJoin.cpp, StorageSet.cpp)."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

import pyarrow as pa

from replica.api.commands import InsertOptions, Mutate, PartOutcome
from replica.api.commands.inserts import accepted
from replica.api.errors import NotImplementedInModel, TableIsDropped
from replica.definition.sql_engine.engine import connect
from replica.definition.sql_engine.row_binary import encoded_rows
from replica.replication.mutations.commands import parse_commands
from replica.replication.mutations.memory import mutate_memory
from replica.replication.state.special import Neighbours, SpecialTable
from replica.schema import TableSchema, conform
from replica.storage.parts.file_names import make_durable_folder, table_folder
from replica.storage.parts.row_mask import ROW_EXISTS
from replica.storage.runtime.cancellation import to_the_end


class JoinOrSet(SpecialTable):
    """`arguments` has `keeps` (first, last or all rows of a key), `persistent`, and `key <name>` for each key."""

    accepts_inserts = True
    _is_stopped = False

    @property
    def _path(self) -> str:
        return f"{table_folder(*self.definition.name)}/{self.server.environment.codec.file_name}"

    async def load(self) -> None:
        environment = self.server.environment
        if await environment.disk.exists(self._path):
            data = await environment.disk.read(self._path)
            self._blocks = [
                await self.workers.run("scan", lambda: conform(environment.codec.decode(data), self.schema))
            ]

    async def stop(self) -> None:
        """Wait for the running change and refuse later ones, because the folder may move or be removed."""
        async with self._changing:
            self._is_stopped = True

    async def read(self, others: Neighbours) -> pa.Table:
        return self.rows()

    async def append(
        self, rows: pa.Table, schema: TableSchema, options: InsertOptions | None = None
    ) -> tuple[PartOutcome, ...]:
        if rows.num_rows:
            await self.rewrite(lambda old: self._kept(pa.concat_tables([old, rows])))
        return accepted(rows.num_rows)

    async def clear(self) -> None:
        await self.rewrite(lambda old: old.slice(0, 0))

    async def mutate(self, statement: Mutate) -> None:
        if self.definition.engine == "Set":
            raise self.unsupported("A mutation")
        for command in await self.workers.run("parse mutation", partial(parse_commands, statement.commands)):
            if command.kind != "DELETE" and ROW_EXISTS not in dict(command.assignments):
                raise NotImplementedInModel("Table engine Join supports only ALTER TABLE … DELETE among mutations")
        await mutate_memory(self.server, self, statement)

    async def rewrite(self, job: Callable[[pa.Table], pa.Table]) -> None:
        async with self._changing:
            if self._is_stopped:
                raise TableIsDropped(f"Table {self.full_name} was dropped, detached or renamed")
            await to_the_end(self._store(await self.workers.run("rewrite rows", partial(job, self.rows()))))

    async def _store(self, rows: pa.Table) -> None:
        environment, path = self.server.environment, self._path
        if self.definition.arguments["persistent"] == "1":
            data = await self.workers.run("rewrite rows", partial(environment.codec.encode, rows))
            await make_durable_folder(environment.disk, table_folder(*self.definition.name))
            await environment.disk.write(f"{path}.tmp", data)
            await environment.disk.fsync(f"{path}.tmp")
            await environment.disk.rename(f"{path}.tmp", path, fsync=True)
        self._blocks = [rows]

    def _kept(self, rows: pa.Table) -> pa.Table:
        arguments = self.definition.arguments
        if arguments["keeps"] == "all":
            return rows
        keys = [name for name in rows.column_names if f"key {name}" in arguments]
        with connect() as connection:
            numbered = list(enumerate(encoded_rows(connection, rows.select(keys), self.schema).to_pylist()))
        positions = {key: at for at, key in (numbered if arguments["keeps"] == "last" else reversed(numbered))}
        return rows.take(sorted(positions.values()))
