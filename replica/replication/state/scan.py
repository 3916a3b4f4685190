"""The rows of a table at one moment."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import TypeVar

import pyarrow as pa

from replica.api.errors import ClickHouseError, NoSuchDataPart
from replica.definition.expression.settings import Settings
from replica.protocol.part_name import PartName
from replica.replication.state.stored_table import StoredTable
from replica.schema import Column, TableSchema
from replica.schema.virtual_columns import VIRTUAL_COLUMNS
from replica.storage.parts.current_rows import batches_as_current, is_masked
from replica.storage.parts.part_files import BATCH_ROWS
from replica.storage.parts.part_store import StoredPart
from replica.storage.parts.row_mask import MASK, ROW_EXISTS, existing
from replica.storage.runtime.environment import PartFiles

T = TypeVar("T")

Readable = Callable[[Sequence[PartName]], Sequence[PartName]]


def everything(parts: Sequence[PartName]) -> Sequence[PartName]:
    """All active parts may be read."""
    return parts


async def scan_parts(
    table: StoredTable,
    columns: list[str] | None,
    readable: Readable = everything,
    enough_rows: int | None = None,
    settings: Settings = (),
) -> pa.Table:
    """Return the rows of the active parts in order of part name; by default, of all stored columns.

    `columns` may name `VIRTUAL_COLUMNS` and `_row_exists`. Only with the latter are masked rows returned.
    `readable` chooses among the active parts. Raises what it raises, NoSuchColumnInTable, CorruptedData,
    ChecksumDoesntMatch and NoSuchDataPart.

    Reading stops at the end of a batch once there are `enough_rows`. Counting reads parts only if one has a mask.
    `settings` apply to the defaults of columns that a part lacks.
    """
    if columns == []:
        if any(part.has_mask for part in table.store.active_parts()):
            return (await scan_parts(table, ["_part_offset"], readable, enough_rows)).select([])
        return pa.table({"": pa.nulls(sum(part.rows for part in _chosen(table, readable, None)))}).select([])
    current = table.structure.schema
    stored = current.stored
    added = [each for each in (*VIRTUAL_COLUMNS, MASK) if each.name in (columns or ()) and each.name not in stored]
    virtual = [each for each in added if each is not MASK]
    schema = TableSchema((*stored.columns, *added)) if added else stored
    names = list(schema.names) if columns is None else [schema.column(name).name for name in columns]
    empty = schema.arrow_schema.empty_table().select(names)
    read = [name for name in stored.names if name in names]
    with table.requests.using_files():
        parts, files = await _files_of_active_parts(table, readable, enough_rows)

    def rows_of(part: PartName, content: PartFiles) -> pa.Table:
        # Masked rows are removed last, because they count in `_part_offset`.
        hides = is_masked(content, current) and MASK not in added
        wanted = [*read, ROW_EXISTS] if hides or MASK in added else read or stored.names[:1]
        batches = batches_as_current(content, current, table.environment.codec, wanted, BATCH_ROWS, settings)
        rows = pa.concat_tables(_until(None if hides else enough_rows, batches, len))
        for column in virtual:
            rows = rows.append_column(
                schema.arrow_schema.field(column.name), virtual_values(column, part, rows.num_rows)
            )
        return (existing(rows, current) if hides else rows).select(names)

    with table.reading(*parts):
        tables = await table.environment.workers.run("scan", lambda: list(map(rows_of, parts, files)))
    return pa.concat_tables([empty, *tables])


def virtual_values(column: Column, part: PartName, rows: int) -> pa.Array:
    if column.name == "_part_offset":
        return pa.arange(0, rows).cast(column.type.arrow)
    return pa.repeat(pa.scalar(str(part) if column.name == "_part" else part.partition_id, column.type.arrow), rows)


def _until(enough_rows: int | None, items: Iterable[T], rows_of: Callable[[T], int]) -> Iterator[T]:
    rows = 0
    for item in items:
        yield item
        rows += rows_of(item)
        if enough_rows is not None and rows >= enough_rows:
            return


def _chosen(table: StoredTable, readable: Readable, enough_rows: int | None) -> Iterator[StoredPart]:
    parts = [table.store[name] for name in readable(list(table.store.active))]
    return _until(enough_rows, parts, lambda part: 0 if part.has_mask else part.rows)


async def _files_of_active_parts(
    table: StoredTable, readable: Readable, enough_rows: int | None
) -> tuple[list[PartName], list[PartFiles]]:
    """Those of one moment. When parts are dropped and deleted on the way, it is a later moment."""
    store = table.store
    while True:
        parts = store.active_parts()
        names = [part.name for part in _chosen(table, readable, enough_rows)]
        try:
            return names, [await store.files(name) for name in names]
        except NoSuchDataPart:
            if store.active_parts() == parts:
                with table.reading(*names):
                    raise


async def partition_samples(table: StoredTable, partition_ids: Iterable[str]) -> dict[str, pa.Table]:
    """Return one row of each partition, with the columns of its key. One without a readable row is left out.

    The row may be masked, or of a part that is gone: it only shows the partition's value.
    """
    structure, known = table.structure, table.partition_samples
    types = pa.schema(map(structure.schema.arrow_schema.field, structure.partition_key.columns))
    wanted = list(partition_ids)
    unknown = {name for name in wanted if name not in known or known[name].schema != types}
    parts = [part for part in table.store.parts() if part.rows and part.name.partition_id in unknown]
    for part in sorted(parts, key=lambda part: part.rows):
        if (partition := part.name.partition_id) in unknown:
            with suppress(ClickHouseError, OSError), table.requests.using_files():
                job = partial(partition_sample, table, await table.store.files(part.name))
                known[partition] = await table.environment.workers.run("scan", job)
                unknown.remove(partition)
    return {name: known[name] for name in wanted if name in known and name not in unknown}


def partition_sample(table: StoredTable, part: PartFiles) -> pa.Table:
    """Return the first row of a part that has rows, with the columns of the partition key. A job for `Workers`."""
    schema, columns = table.structure.schema, table.structure.partition_key.columns
    batches = batches_as_current(part, schema, table.environment.codec, [*columns, ROW_EXISTS], BATCH_ROWS)
    return next(batches).select(columns).take([0])
