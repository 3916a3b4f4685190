"""The definitions of a server's databases, tables and views, stored in `metadata/<database>/`.

    .database.json    the database, unless it is built in
    .entities.json    in `system`: all SQL functions, users, roles and other entities
    <table>.json      a table or view
    <table>.dropped   a dropped table whose data or znodes are still to be removed
    <hash>.delayed    a dropped table whose znodes are removed after a delay; its name is free
    <table>.detached  marks a table that is detached permanently
    <table>.new.json  the replacement of a table; it takes effect once `<table>.json` is gone

Dots in names are escaped. An older chsim reads every `.json` file, so it refuses what it does not understand.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass, field
from hashlib import sha256
from urllib.parse import unquote

from replica.api.commands import CreateDatabase, CreateSpecialTable, CreateTable, Definition
from replica.api.commands.entities import Entity
from replica.api.errors import CorruptedData
from replica.replication.state.failed import unreadable_definition
from replica.server.service.catalog_format import (
    Entry,
    decode_definition,
    decode_entities,
    encode_definition,
    encode_entities,
)
from replica.storage.parts.file_names import escape_for_file_name, make_durable_folder, table_folder
from replica.storage.runtime.environment import Disk

_FOLDER = "metadata"
_SUFFIX = ".json"
_DROPPED_SUFFIX = ".dropped"
_DELAYED_SUFFIX = ".delayed"
_STAGED_SUFFIX = ".new.json"
_DETACHED_SUFFIX = ".detached"
_ENTITIES = f"{_FOLDER}/system/.entities.json"
WithData = CreateTable | CreateSpecialTable
"""Definitions that may leave files or znodes to remove after a DROP."""

RENAME_JOURNALS = (f"{_FOLDER}/default/.rename.1", f"{_FOLDER}/default/.rename.2")  # see rename_journal.py


@dataclass(slots=True)
class Contents:
    """All entries of a catalog, each list sorted by name."""

    databases: list[CreateDatabase] = field(default_factory=list)
    definitions: list[Definition] = field(default_factory=list)
    staged: list[Definition] = field(default_factory=list)
    dropped: list[WithData] = field(default_factory=list)
    detached: list[Definition] = field(default_factory=list)
    is_renaming: bool = False
    entities: list[Entity] | None = None  # None until a statement has changed them
    delayed: list[WithData] = field(default_factory=list)
    corrupted: list[CorruptedData] = field(default_factory=list)  # one for each `unreadable_definition` above


class Catalog:
    """The definitions on one disk."""

    def __init__(self, disk: Disk) -> None:
        self._disk = disk

    async def load(self) -> list[Definition]:
        """Return all definitions, sorted by name. Raises CorruptedData and UnknownFormatVersion."""
        found = await self.contents()
        if found.corrupted:
            raise found.corrupted[0]
        return found.definitions

    async def read_again(self, definition: Definition) -> Definition:
        """Return what is stored under this name now. Raises as `load`, and OSError."""
        entry = await self._read(path := f"{_stem(definition)}{_SUFFIX}")
        if isinstance(entry, CreateDatabase) or _stem(entry) != _stem(definition):
            raise CorruptedData(f"{path} defines something else than {definition.table}: restore the file")
        return entry

    async def contents(self) -> Contents:
        """Raises as `load`, except for a corrupted file that is known to be a table's."""
        await make_durable_folder(self._disk, _FOLDER)
        found = Contents()
        for database in await self._disk.list(_FOLDER):
            for file_name in (files := await self._disk.list(f"{_FOLDER}/{database}")):
                found.is_renaming |= f"{_FOLDER}/{database}/{file_name}" in RENAME_JOURNALS
                if not file_name.endswith((_SUFFIX, _DROPPED_SUFFIX, _DELAYED_SUFFIX)):
                    continue
                if f"{_FOLDER}/{database}/{file_name}" == _ENTITIES:
                    found.entities = decode_entities(await self._disk.read(_ENTITIES), _ENTITIES)
                    continue
                try:
                    entry = await self._read(f"{_FOLDER}/{database}/{file_name}")
                except CorruptedData as problem:
                    if (stand_in := await self._stand_in(database, file_name)) is None:
                        raise
                    entry = stand_in
                    found.corrupted.append(problem)
                _check_case(database, entry)
                if isinstance(entry, CreateDatabase):
                    found.databases.append(entry)
                elif file_name.removesuffix(_SUFFIX) + _DETACHED_SUFFIX in files:
                    found.detached.append(entry)
                elif file_name.endswith(_SUFFIX):
                    (found.staged if file_name.endswith(_STAGED_SUFFIX) else found.definitions).append(entry)
                elif isinstance(entry, WithData):
                    (found.delayed if file_name.endswith(_DELAYED_SUFFIX) else found.dropped).append(entry)
        return found

    async def _stand_in(self, folder: str, file_name: str) -> CreateTable | None:
        """A file without a data folder may define a materialized view, which inserts must not bypass."""
        stem, dot, suffix = file_name.partition(".")
        database, table = unquote(folder), unquote(stem)
        is_table = dot + suffix == _DROPPED_SUFFIX or (
            dot + suffix == _SUFFIX and await self._disk.exists(table_folder(database, table))
        )
        return unreadable_definition(database, table) if is_table else None

    async def add(self, definition: Entry) -> None:
        """Store or overwrite an entry, atomically and durably."""
        await self._write(definition, _SUFFIX)

    async def stage(self, definition: Definition) -> None:
        """Store the replacement of a table."""
        await self._write(definition, _STAGED_SUFFIX)

    async def unstage(self, definition: Definition) -> None:
        """Remove the replacement stored under this name, if any."""
        if await self._disk.exists(path := f"{_stem(definition)}{_STAGED_SUFFIX}"):
            await self._disk.remove(path)
            await self._disk.fsync_folder(_folder(definition))

    async def save_entities(self, entities: list[Entity]) -> None:
        await self._write_file(_ENTITIES, encode_entities(entities))

    async def _write(self, definition: Entry, suffix: str) -> None:
        await self._write_file(f"{_stem(definition)}{suffix}", encode_definition(definition))

    async def _write_file(self, path: str, data: bytes) -> None:
        await make_durable_folder(self._disk, path.rpartition("/")[0])
        await self._disk.write(f"{path}.tmp", data)
        await self._disk.fsync(f"{path}.tmp")
        await self._disk.rename(f"{path}.tmp", path, fsync=True)

    async def remove(self, definition: Entry) -> None:
        """Remove an entry that has neither data nor znodes."""
        await self._disk.remove(f"{_stem(definition)}{_SUFFIX}")
        await self._disk.fsync_folder(_folder(definition))

    async def mark_detached(self, definition: Definition, *, detached: bool) -> None:
        path = f"{_stem(definition)}{_DETACHED_SUFFIX}"
        if detached:
            await self.unstage(definition)
            await self._disk.write(path, b"")
        elif await self._disk.exists(path):
            await self._disk.remove(path)
        await self._disk.fsync_folder(_folder(definition))

    async def mark_dropped(self, definition: WithData) -> None:
        """The table does not exist any more, durably; what is left of it is still to be removed."""
        stem = _stem(definition)
        await self._disk.rename(f"{stem}{_SUFFIX}", f"{stem}{_DROPPED_SUFFIX}", fsync=True)

    async def forget_dropped(self, definition: WithData) -> None:
        """Nothing is left of it."""
        await self._disk.remove(f"{_stem(definition)}{_DROPPED_SUFFIX}")
        await self._disk.fsync_folder(_folder(definition))

    async def mark_delayed(self, dropped: WithData) -> None:
        await self._disk.rename(f"{_stem(dropped)}{_DROPPED_SUFFIX}", _delayed_path(dropped), fsync=True)

    async def forget_delayed(self, dropped: WithData) -> None:
        with suppress(FileNotFoundError):
            await self._disk.remove(_delayed_path(dropped))
        await self._disk.fsync_folder(_folder(dropped))

    async def _read(self, path: str) -> Entry:
        return decode_definition(await self._disk.read(path), path)


def _check_case(folder: str, definition: Entry) -> None:
    """On a file system that ignores case, older chsim stored database `d` in the folders of a dropped `D`."""
    own = escape_for_file_name(definition.database)
    if own != folder and own.lower() == folder.lower():
        raise CorruptedData(
            f"The files of database {definition.database} are in folders named {folder}: rename "
            f"{_FOLDER}/{folder} and data/{folder} to {own}, and start the replica again"
        )


def _folder(definition: Entry) -> str:
    return f"{_FOLDER}/{escape_for_file_name(definition.database)}"


def _stem(definition: Entry) -> str:
    name = ".database" if isinstance(definition, CreateDatabase) else escape_for_file_name(definition.table)
    return f"{_folder(definition)}/{name}"


def _delayed_path(table: WithData) -> str:
    path = f"{table.zookeeper_path} {table.replica_name}" if isinstance(table, CreateTable) else table.clauses
    replica = f"{table.uuid} {path}"  # a user can reuse a UUID
    return f"{_folder(table)}/{sha256(replica.encode()).hexdigest()}{_DELAYED_SUFFIX}"
