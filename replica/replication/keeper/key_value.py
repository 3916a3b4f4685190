"""The znodes of a KeeperMap table, which all tables with the same path share (StorageKeeperMap.cpp).

data/<key>                    a row: the key's bytes in URL-safe base64, and the other columns as the value
metadata                      the columns and the primary key
metadata/tables/<id>          one for each table on each server
metadata/dropped[/lock]       the last table is gone, and the holder of the lock removes the rest
metadata/drop_lock_version    the last holder of that lock
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress

from coordinator.api import ANY_VERSION, CoordinationError, Create, Delete, MultiFailed, NodeExists, NoNode, Set
from replica.api.commands import CreateSpecialTable
from replica.api.errors import BadArguments, LimitExceeded
from replica.replication.keeper.batches import delete_batches
from replica.replication.keeper.session import ServerSession, ensure_path

PATH_PREFIX = "/keeper_map_tables"  # ClickHouse's `keeper_map_path_prefix`


class Contended(CoordinationError):
    """Another server is creating or removing the znodes. The operation can be repeated."""


class KeyValueZnodes:
    """Methods raise CoordinationError. A request whose reply is lost may have been applied."""

    def __init__(self, table: CreateSpecialTable, server_uuid: str) -> None:
        self.root = PATH_PREFIX + table.arguments["path"].rstrip("/")
        self._limit = int(table.arguments["keys_limit"])
        self._id = table.uuid + server_uuid
        self._data, self._metadata = f"{self.root}/data", f"{self.root}/metadata"
        self._tables, self._dropped = f"{self._metadata}/tables", f"{self._metadata}/dropped"
        self._lock_version = f"{self._metadata}/drop_lock_version"
        self.own = f"{self._tables}/{self._id}"

    async def register(self, session: ServerSession, metadata: bytes) -> None:
        """Raises BadArguments if the path has other columns."""
        await ensure_path(session, self.root)
        await self._finish_drop(session)
        (found,) = await session.get_many([self._metadata])
        try:
            if found is None:
                empty = map(Create, (self._lock_version, self._tables, self.own))
                await session.multi_checked([Create(self._metadata, metadata), Create(self._data, metadata), *empty])
            elif found[0] != metadata:
                raise BadArguments(
                    f"Path {self.root} is already used with another definition: use another path, or the stored "
                    f"definition: {found[0].decode(errors='replace')}"
                )
            else:
                await session.multi_checked([Create(self.own)])
        except MultiFailed as failure:
            if found is None or not isinstance(failure.error, NodeExists):
                raise Contended(str(failure.error)) from None

    async def unregister(self, session: ServerSession) -> None:
        """Remove this table's znode and, if it is the last, all rows."""
        with suppress(MultiFailed):
            await session.multi_checked([Delete(self.own)])
        with suppress(MultiFailed):  # fails while another table uses the path
            await session.multi_checked([Delete(self._tables), Create(self._dropped)])
        await self._finish_drop(session)

    async def _finish_drop(self, session: ServerSession) -> None:
        lock = f"{self._dropped}/lock"
        try:
            await session.multi_checked([Create(lock, ephemeral=True), Set(self._lock_version, self._id.encode())])
        except MultiFailed as failure:
            if isinstance(failure.error, NoNode):
                return
            raise Contended(f"another request is removing {self.root}") from None
        while True:
            await self.clear(session)
            rest = (lock, self._dropped, self._data, self._lock_version, self._metadata)
            try:
                await session.multi_checked([*map(Delete, rest)])
                return
            except MultiFailed:
                if not await session.children(self._data):  # otherwise a late insert has added a row
                    await session.delete(lock)
                    raise

    async def read(self, session: ServerSession) -> dict[str, tuple[bytes, int]]:
        """Return the value and version of each key."""
        keys = sorted(await session.children(self._data))
        found = await session.get_many([f"{self._data}/{key}" for key in keys])
        return {key: (each[0], each[1].version) for key, each in zip(keys, found, strict=True) if each}

    async def insert(self, session: ServerSession, values: Mapping[str, bytes], *, strict: bool) -> None:
        """Write all rows or none. With `strict`, an existing key is an error. Raises LimitExceeded."""
        paths = {f"{self._data}/{key}": value for key, value in values.items()}
        found = [None] * len(paths) if strict else await session.get_many(list(paths))
        if self._limit and (new := found.count(None)):
            count = (await session.get(self._data))[1].num_children + new
            if count > self._limit:
                raise LimitExceeded(f"The table would have {count} keys, but its limit is {self._limit}")
        await session.multi_checked(
            [(Set if exists else Create)(*each) for each, exists in zip(paths.items(), found, strict=True)]
        )

    async def update(self, session: ServerSession, values: Mapping[str, bytes], versions: Mapping[str, int]) -> None:
        await session.multi_checked(
            [Set(f"{self._data}/{key}", value, versions.get(key, ANY_VERSION)) for key, value in values.items()]
        )

    async def delete(self, session: ServerSession, keys: list[str], versions: Mapping[str, int]) -> None:
        """A missing key is not an error."""
        left = [Delete(f"{self._data}/{key}", versions.get(key, ANY_VERSION)) for key in keys]
        while left:
            try:
                await session.multi_checked(left)
                return
            except MultiFailed as failure:
                if not isinstance(failure.error, NoNode):
                    raise
                del left[failure.index]

    async def clear(self, session: ServerSession) -> None:
        paths = [f"{self._data}/{key}" for key in await session.children(self._data)]
        for batch in delete_batches(session, paths):
            await self.delete(session, [path.rpartition("/")[2] for path in batch], {})
