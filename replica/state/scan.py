"""The rows of a table at one moment."""

from __future__ import annotations

from collections.abc import Callable, Sequence

import pyarrow as pa

from replica.api.errors import NoSuchDataPart
from replica.protocol.part_name import PartName
from replica.runtime.environment import PartFiles
from replica.state.stored_table import StoredTable

Readable = Callable[[Sequence[PartName]], Sequence[PartName]]


def everything(parts: Sequence[PartName]) -> Sequence[PartName]:
    """All active parts may be read."""
    return parts


async def scan_parts(table: StoredTable, columns: list[str] | None, readable: Readable = everything) -> pa.Table:
    """The rows of all parts that are active now, in order of part name; of all columns when none are named.

    `readable` says which of the active parts count. Raises what it raises, NoSuchColumnInTable, CorruptedData,
    ChecksumDoesntMatch and NoSuchDataPart.
    """
    schema = table.structure.schema
    names = list(schema.names) if columns is None else [schema.column(name).name for name in columns]
    empty = schema.arrow_schema.empty_table().select(names)
    parts, files = await _files_of_active_parts(table, readable)
    with table.reading(*parts):
        tables = await table.environment.workers.run(
            "scan", lambda: [table.store.decode(each).select(names) for each in files]
        )
    return pa.concat_tables([empty, *tables])


async def _files_of_active_parts(table: StoredTable, readable: Readable) -> tuple[list[PartName], list[PartFiles]]:
    """Those of one moment. When parts are dropped and deleted on the way, it is a later moment."""
    store = table.store
    while True:
        parts = store.active_parts()
        names = list(readable([part.name for part in parts]))
        try:
            return names, [await store.files(name) for name in names]
        except NoSuchDataPart:
            if store.active_parts() == parts:
                with table.reading(*names):
                    raise
