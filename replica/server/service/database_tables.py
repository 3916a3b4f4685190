"""The tables of a Replicated database on this server, as its worker uses them. Implements `LocalDatabase`."""

from __future__ import annotations

import asyncio
from collections.abc import Container, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace

from replica.api.commands import (
    AlterTable,
    Command,
    CreateReplicatedDatabase,
    Definition,
    DropTable,
    Mutate,
    PartitionCommand,
)
from replica.api.errors import CannotParseText, ClickHouseError
from replica.api.rows import InsertBlock
from replica.cluster.database.definition import DatabaseSettings
from replica.cluster.database.metadata import query_of_metadata
from replica.cluster.ddl_queue.entry import DdlEntry
from replica.cluster.ddl_queue.once_per_shard import READ_ONLY_SECONDS
from replica.cluster.ddl_queue.statements import Compiled
from replica.definition.metadata.alter_actions import is_local, parse_actions
from replica.replication.state.replicated import TableState
from replica.server.service.components import Components
from replica.server.service.database_recovery import Recovery
from replica.storage.runtime.cancellation import to_the_end
from replica.storage.runtime.environment import Peer


@dataclass(frozen=True, slots=True)
class DatabaseTables:
    components: Components
    server: Peer
    definition: CreateReplicatedDatabase

    def tables(self) -> dict[str, Definition]:
        return self.components.registry.definitions_in(self.definition.database)

    def detached(self) -> set[str]:
        return {name for database, name in self.components.registry.detached if database == self.definition.database}

    async def compile(self, task: str, entry: DdlEntry) -> Compiled:
        statements = self.components.ddl_queue.database_statements()
        compiled = await statements.compile(self.definition.database, task, entry)
        if isinstance(drop := compiled.commands[0], DropTable):  # the initiator has decided
            return Compiled([replace(drop, checks_dependents=False)])
        return compiled

    async def prepare(self, command: Command) -> bool:
        if not isinstance(command, AlterTable | Mutate | PartitionCommand) or not (
            table := self._state(command.table)
        ):
            return False
        await self.components.need(lambda: {table.znodes.table.root})
        with suppress(TimeoutError):
            async with asyncio.timeout(READ_ONLY_SECONDS):
                await table.activation_attempted.wait()
        return not (isinstance(command, AlterTable) and all(map(is_local, parse_actions(command.actions))))

    def _state(self, table: str) -> TableState | None:
        with suppress(ClickHouseError):  # the statement reports it
            return self.components.registry.replicated_table(self.definition.database, table).state
        return None

    async def execute(self, statement: Compiled) -> None:
        for command in statement.commands:
            await self.server.execute(command)
        if isinstance(table := statement.commands[0], Definition):
            for number, block in enumerate(statement.rows):
                outcome = await self.server.insert(
                    InsertBlock(table.database, table.table, statement.options, number, block)
                )
                if failure := outcome.failure():
                    raise failure

    async def recover(self, metadata: Mapping[str, str], log_ptr: int, outdated: Container[str] = ()) -> None:
        stored = {}
        for name, text in sorted(metadata.items()):
            definition = (await self.compile("", DdlEntry(query_of_metadata(name, text), ()))).commands[0]
            if not isinstance(definition, Definition) or not definition.uuid or definition.table != name:
                raise CannotParseText(f"The stored metadata of {name} is not an ATTACH statement with a UUID")
            stored[name] = definition
        ratio = DatabaseSettings.from_text(self.definition.settings).max_broken_tables_ratio
        if stored or outdated or self.tables():
            await self.components.need(lambda: None)
            await to_the_end(
                Recovery(self.components, self.definition.database, stored, metadata, log_ptr).run(ratio, outdated)
            )
