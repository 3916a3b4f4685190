"""The KeeperMap engine: rows by primary key, stored in the coordinator (StorageKeeperMap.cpp).

As in ClickHouse, a request is sent again after a lost reply. A strict insert may then fail on its own row.
"""

from __future__ import annotations

from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import replace
from functools import partial
from typing import TypeVar

import pyarrow as pa

from coordinator.api import CoordinationError, MultiFailed, NodeExists, SessionLost
from replica.api.commands import CreateSpecialTable, InsertOptions, Mutate, PartOutcome
from replica.api.commands.inserts import accepted
from replica.api.errors import BadArguments, KeeperException
from replica.definition.sql_engine.engine import connect
from replica.definition.sql_engine.row_binary import encoded_rows
from replica.definition.sql_engine.rows import column_list, create_table, select_rows
from replica.protocol.quoting import backquote_if_needed
from replica.replication.insert.retries import KeeperRetries
from replica.replication.keeper.key_value import Contended, KeyValueZnodes
from replica.replication.keeper.session import ServerSession
from replica.replication.mutations.commands import STRICT_MODE
from replica.replication.mutations.rewrite import read_commands
from replica.replication.mutations.rows import RowMutator
from replica.replication.mutations.validation import ANY_PART, check_commands, without_session
from replica.replication.state.special import Neighbours, SpecialTable
from replica.replication.state.stored_table import ServerShare
from replica.schema import Column, TableSchema
from replica.storage.parts.row_mask import ROW_EXISTS

T = TypeVar("T")


class KeeperMap(SpecialTable):
    """`arguments` has `path`, `keys_limit` and the `key` column."""

    accepts_inserts = True

    def __init__(self, server: ServerShare, definition: CreateSpecialTable) -> None:
        super().__init__(server, definition)
        self._znodes = KeyValueZnodes(definition, server.server_uuid)
        self._key = definition.arguments["key"]
        self._others = [name for name in self.schema.stored.names if name != self._key]

    async def register(self) -> None:
        metadata = (
            f"KeeperMap metadata format version: 1\ncolumns: {self.schema.to_text()}"
            f"primary key: {backquote_if_needed(self._key)}\n"
        )
        await self._request(partial(self._znodes.register, metadata=metadata.encode()))

    async def read(self, others: Neighbours) -> pa.Table:
        return await self.workers.run("scan", partial(self._decoded, await self._request(self._znodes.read)))

    async def append(
        self, rows: pa.Table, schema: TableSchema, options: InsertOptions | None = None
    ) -> tuple[PartOutcome, ...]:
        options = options or InsertOptions()
        if values := await self.workers.run("prepare insert", partial(self._encoded, rows)):
            insert = partial(self._znodes.insert, values=values, strict=options.keeper_map_strict_mode)
            await self._request(insert, options.insert_keeper_max_retries)
        return accepted(rows.num_rows)

    async def clear(self) -> None:
        await self._request(self._znodes.clear)

    async def mutate(self, statement: Mutate) -> None:
        """Read all rows and write back those that match; in strict mode, only if none of them has changed since."""
        statement = await without_session(self.server, statement, self.schema)
        (command, *more), tables = await read_commands(self.server, [statement.commands])
        if more or command.kind not in ("UPDATE", "DELETE"):
            raise BadArguments("A mutation of a KeeperMap table must be one UPDATE or one DELETE")
        if self._key in dict(command.assignments):
            raise BadArguments(f"Primary key cannot be updated (cannot update column {self._key})")
        deletion = replace(command, kind="DELETE", assignments=())
        if ROW_EXISTS in dict(command.assignments):
            command, statement = deletion, replace(statement, commands=f"DELETE WHERE {command.predicate}")
        await self.workers.run("check mutation", partial(check_commands, self.definition, statement, [command]))
        stored = await self._request(self._znodes.read)

        def matching() -> dict[str, bytes]:
            rows = self._decoded(stored)
            mutator = RowMutator(self.schema, ANY_PART, self.server.environment.query_engine, tables)
            others = self._encoded(mutator.apply(deletion, rows))
            changed = rows if command.kind == "DELETE" else mutator.apply(command, rows)
            return {key: value for key, value in self._encoded(changed).items() if key not in others}

        values = await self.workers.run("rewrite rows", matching)
        is_strict = statement.settings.get(STRICT_MODE, "0").lower() not in ("0", "false")
        versions = {key: version for key, (_, version) in stored.items() if is_strict}
        if command.kind == "DELETE":
            await self._request(partial(self._znodes.delete, keys=list(values), versions=versions))
        elif values:
            await self._request(partial(self._znodes.update, values=values, versions=versions))

    async def _request(self, request: Callable[[ServerSession], Awaitable[T]], retries: int | None = None) -> T:
        budget = KeeperRetries(self.server.settings, retries)
        while True:
            try:
                if (session := self.server.sessions.current) is None:
                    raise SessionLost("there is no session with the coordinator")
                return await request(session)
            except (SessionLost, Contended) as problem:
                if not await budget.wait():
                    raise KeeperException(
                        f"A request for {self.full_name} failed, and may or may not have been applied: {problem}"
                    ) from problem
            except MultiFailed as failure:
                reason = (
                    "Node exists" if isinstance(failure.error, NodeExists) else failure.error.meaning.capitalize()
                )
                raise KeeperException(
                    f"Transaction failed ({reason}): Op #{failure.index}, path: {failure.error.path}"
                ) from None
            except CoordinationError as problem:
                raise KeeperException(f"A request for {self.full_name} failed: {problem}") from problem

    def _encoded(self, rows: pa.Table) -> dict[str, bytes]:
        """Return the value of each znode name. The last row of a key wins."""
        if not rows.num_rows:
            return {}
        with connect() as connection:
            keys, values = (
                encoded_rows(connection, rows.select(names), self.schema).to_pylist() if names else [b""] * len(rows)
                for names in ([self._key], self._others)
            )
        return {urlsafe_b64encode(key).decode(): value for key, value in zip(keys, values, strict=True)}

    def _decoded(self, stored: Mapping[str, tuple[bytes, int]]) -> pa.Table:
        if not stored:
            return self.rows()
        schema = TableSchema(
            tuple(Column(name, self.schema.column(name).type) for name in (self._key, *self._others))
        )
        data = b"".join(urlsafe_b64decode(key) + value for key, (value, _) in stored.items())
        with connect() as connection:
            create_table(connection, "znodes", column_list(schema))
            connection.load("INSERT INTO znodes", "RowBinary", [data])
            rows = select_rows(connection, "SELECT * FROM znodes SETTINGS max_threads = 1", schema)
        return rows.select(self.schema.stored.names)
