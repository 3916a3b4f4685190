"""Read a part under the table's current schema, whichever ALTERs lie between the two.

Parts are immutable, and a mutation rewrites them only later, or never for ADD COLUMN. A read therefore converts
types, follows renames and computes the defaults of missing columns. Rows that a lightweight DELETE has masked are
left out, unless `_row_exists` is among the requested columns.

ClickHouse: IMergeTreeReader.cpp, `fillMissingColumns`, `performRequiredConversions`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace

import pyarrow as pa

from replica.api.errors import Aborted
from replica.definition.expression.conversion import conversion_inputs, converted
from replica.definition.expression.settings import Settings
from replica.schema import TableSchema
from replica.storage.parts.part_files import BATCH_ROWS, claimed_rows, part_schema, read_batches, read_part
from replica.storage.parts.row_mask import ROW_EXISTS, existing, with_mask
from replica.storage.runtime.environment import PartCodec, PartFiles


def read_as_current(
    part: PartFiles, schema: TableSchema, codec: PartCodec, names: Sequence[str] | None = None
) -> pa.Table:
    """Return the named columns of a part, or all stored ones for a rewrite. A pure job for `Workers`.

    Raises as `read_part` and `converted`. Without `names`, raises Aborted if the part is newer than the schema,
    because a rewrite would lose its new columns.
    """
    rows = read_part(part, codec)
    if names is None:
        check_rewritable(part, schema)
    return _as_current(rows, part_schema(part), schema, schema.stored.names if names is None else names)


def read_with_mask(part: PartFiles, schema: TableSchema, codec: PartCodec) -> pa.Table:
    """As `read_as_current` for a rewrite that keeps the masked rows, and the mask if the part has one."""
    return read_as_current(part, with_mask(schema) if is_masked(part, schema) else schema, codec)


def batches_as_current(
    part: PartFiles,
    schema: TableSchema,
    codec: PartCodec,
    names: Sequence[str],
    max_rows: int,
    settings: Settings = (),
) -> Iterator[pa.Table]:
    """Yield the named columns in batches. Raises as `read_batches` and `converted`."""
    written = part_schema(part)
    mask = [ROW_EXISTS] if is_masked(part, schema) else []
    read = conversion_inputs(written, with_mask(schema), [*names, *mask])
    for rows in read_batches(part, codec, read, max_rows):
        yield _as_current(rows, written, schema, names, settings)


def absent_columns(part: PartFiles, schema: TableSchema) -> set[str]:
    """Return the table's stored columns that the part lacks. They follow their defaults, also later ones."""
    written = part_schema(part)
    held = set(map(written.column_id, written.names))
    return {name for name in schema.stored.names if schema.column_id(name) not in held}


def stored_without(schema: TableSchema, absent: Collection[str]) -> TableSchema:
    """Return the schema of a part that lacks these columns, unless it would have none."""
    stored = schema.stored
    kept = tuple(each for each in stored.columns if each.name not in absent)
    return replace(stored, columns=kept) if absent and kept else stored


def is_masked(part: PartFiles, schema: TableSchema) -> bool:
    return ROW_EXISTS not in schema and ROW_EXISTS in part_schema(part)


def existing_rows(part: PartFiles, schema: TableSchema, codec: PartCodec) -> int:
    """Return the number of rows that are not masked. Raises as `read_batches`."""
    if not is_masked(part, schema):
        return claimed_rows(part)
    return sum(existing(mask, schema).num_rows for mask in read_batches(part, codec, [ROW_EXISTS], BATCH_ROWS))


def check_rewritable(part: PartFiles, schema: TableSchema) -> None:
    """Raise Aborted if the part is newer than the schema."""
    written = part_schema(part)
    if written.version > schema.version:
        raise Aborted(
            f"A part has metadata version {written.version}, but this replica is still at {schema.version}. "
            "Try again when it has executed ALTER_METADATA"
        )


def _as_current(
    rows: pa.Table, written: TableSchema, schema: TableSchema, names: Sequence[str], settings: Settings = ()
) -> pa.Table:
    if ROW_EXISTS in names:
        schema = with_mask(schema)
    rows = existing(rows, schema)
    return (
        rows.select(names) if written.layout == schema.layout else converted(rows, written, schema, names, settings)
    )
