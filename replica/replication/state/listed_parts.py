"""Read a table in two steps, so that a reader can keep the parts that it has seen: list them, then scan some."""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache
from itertools import count
from typing import Any
from urllib.parse import parse_qsl, unquote, urlencode

import pyarrow as pa

from replica.api.errors import NoSuchDataPart
from replica.definition.expression.compile import compile_expression
from replica.definition.expression.settings import Settings
from replica.protocol.part_name import PartName
from replica.replication.state.scan import Readable, scan_parts
from replica.replication.state.stored_table import StoredTable
from replica.storage.parts.checksums import PartChecksums
from replica.storage.parts.part_store import PartState, StoredPart

KEY_PREFIX = "part:"

_reads = count()


def listed_parts(table: StoredTable, readable: Readable, version: str, settings: Settings) -> list[dict[str, Any]]:
    """Return the rows of `ListParts`."""
    parts = (table.store[name] for name in readable(list(table.store.active)))
    return [
        {
            "key": _key(table, part) + _variant(table, part, settings),
            "rows": part.rows,
            "is_masked": part.has_mask,
            "uuid": part.uuid,
            "version": version,
        }
        for part in parts
    ]


async def scan_listed(
    table: StoredTable, keys: Sequence[str], columns: list[str] | None, enough_rows: int | None
) -> pa.Table:
    """As `scan_parts`, for the parts with these keys. Raises NoSuchDataPart unless all are still active."""
    query = max((key.partition("?")[2] for key in keys), default="")
    keys = [key.partition("?")[0] for key in keys]
    names = [PartName.try_parse(key.removeprefix(KEY_PREFIX).partition(":")[0]) for key in keys]

    def listed(_: Sequence[PartName]) -> list[PartName]:
        parts = [part for name in names if name and (part := table.store.get(name))]
        if [_key(table, part) for part in parts if part.state is PartState.ACTIVE] != keys:
            raise NoSuchDataPart(f"The parts of {table.full_name} have changed since they were listed: try again")
        return [part.name for part in parts]

    return await scan_parts(table, columns, listed, enough_rows, tuple(parse_qsl(query, keep_blank_values=True)))


def _variant(table: StoredTable, part: StoredPart, settings: Settings) -> str:
    """Return the suffix that distinguishes the reads of a part that lacks columns with defaults.

    `?` and the settings stay in the key of a scan. A space and a new number follow for defaults such as now().
    """
    schema = table.structure.schema
    if part.metadata_version == table.definition.metadata_version:
        return ""
    stored = _stored_columns(part.checksums)
    defaults = [column.default for column in schema.stored.columns if column.default and column.name not in stored]
    is_stable = all(compile_expression(default, schema).deterministic for default in defaults)
    return (f"?{urlencode(settings)}" if defaults and settings else "") + ("" if is_stable else f" {next(_reads)}")


@lru_cache(maxsize=4096)
def _stored_columns(checksums: bytes) -> set[str]:
    return {unquote(each.name.removesuffix(".bin")) for each in PartChecksums.parse(checksums.decode()).columns}


def _key(table: StoredTable, part: StoredPart) -> str:
    """The serial number makes each replica read its own files, and read them again after a restart."""
    checksum = part.header.hash_of_all_files.hex()
    return f"{KEY_PREFIX}{part.name}:{checksum}:{part.serial}:{table.definition.metadata_version}"
