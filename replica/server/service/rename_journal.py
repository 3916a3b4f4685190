"""Move the folders and catalog files of renamed tables, so that a crash leaves all old names or all new ones.

Writing the journal file commits a rename, and a start that finds it completes the rename. In the first phase the
folders move aside, which frees their names. The file then gets its second suffix, and they move into place.
Each phase can be repeated.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace

from replica.api.commands import Definition
from replica.api.errors import CorruptedData
from replica.server.service.catalog import RENAME_JOURNALS, Catalog
from replica.server.service.catalog_format import FORMAT_VERSION, decode_definition, encode_definition
from replica.storage.parts import versioned_json
from replica.storage.parts.file_names import make_durable_folder, table_folder
from replica.storage.runtime.environment import Disk

Moves = Mapping[tuple[str, str], Definition]
"""The new definitions, by old name."""

_FIRST_PHASE, _SECOND_PHASE = RENAME_JOURNALS
_RETRY_SECONDS = 1.0

log = logging.getLogger(__name__)


async def commit_renames(disk: Disk, moves: Moves) -> None:
    """Raises OSError."""
    record = {"moves": [[*old, encode_definition(new).decode()] for old, new in moves.items()]}
    await make_durable_folder(disk, _parent(_FIRST_PHASE))
    await disk.write(f"{_FIRST_PHASE}.tmp", versioned_json.encode(record, FORMAT_VERSION))
    await disk.fsync(f"{_FIRST_PHASE}.tmp")
    await disk.rename(f"{_FIRST_PHASE}.tmp", _FIRST_PHASE, fsync=True)


async def complete_renames(disk: Disk) -> None:
    """Complete the committed renames, if any, while their tables are not loaded. Raises OSError and CorruptedData."""
    if await disk.exists(_FIRST_PHASE):
        for old in await _read(disk, _FIRST_PHASE):
            await _move(disk, table_folder(*old), _aside(old))
        await disk.rename(_FIRST_PHASE, _SECOND_PHASE, fsync=True)
    if await disk.exists(_SECOND_PHASE):
        moves, catalog = await _read(disk, _SECOND_PHASE), Catalog(disk)
        for (database, table), new in moves.items():
            with suppress(FileNotFoundError):
                await catalog.remove(replace(new, database=database, table=table))
        for old, new in moves.items():
            await _move(disk, _aside(old), table_folder(new.database, new.table))
            await catalog.add(new)
        await disk.remove(_SECOND_PHASE)
    await disk.fsync_folder(_parent(_SECOND_PHASE))


async def retry_renames(disk: Disk) -> None:
    """Repeat `complete_renames` until the disk allows it. A committed rename cannot be rolled back."""
    while True:
        try:
            return await complete_renames(disk)
        except OSError as problem:
            log.warning("a RENAME cannot be completed yet: %s", problem)
        await asyncio.sleep(_RETRY_SECONDS)


async def _read(disk: Disk, path: str) -> Moves:
    try:
        listed = versioned_json.decode(await disk.read(path), FORMAT_VERSION)["moves"]
    except (ValueError, KeyError) as problem:
        raise CorruptedData(
            f"{path} is corrupted ({problem}), so a RENAME cannot be completed. Restore the file"
        ) from None
    moves = {(database, table): decode_definition(text.encode(), path) for database, table, text in listed}
    return {old: new for old, new in moves.items() if isinstance(new, Definition)}


async def _move(disk: Disk, source: str, target: str) -> None:
    await make_durable_folder(disk, _parent(target))
    if await disk.exists(source):
        await disk.rename(source, target)
    for path in (target, source):
        with suppress(FileNotFoundError):  # a database that has only views has no folder
            await disk.fsync_folder(_parent(path))


def _aside(name: tuple[str, str]) -> str:
    return f"{table_folder(*name)}.renaming"  # dots in table names are escaped


def _parent(path: str) -> str:
    return path.rpartition("/")[0]
