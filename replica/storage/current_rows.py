"""Read a part under the table's current schema, whichever ALTERs lie between the two."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import pyarrow as pa

from replica.api.errors import Aborted
from replica.expression.conversion import converted
from replica.runtime.environment import PartCodec, PartFiles
from replica.schema import TableSchema
from replica.storage.part_files import part_schema, read_batches, read_part


def read_as_current(
    part: PartFiles, schema: TableSchema, codec: PartCodec, names: Sequence[str] | None = None
) -> pa.Table:
    """Return the named columns of a part, or all stored ones for a rewrite. A pure job for `Workers`.

    Raises as `read_part` and `converted`. Without `names`, raises Aborted if the part is newer than the schema,
    because a rewrite would lose its new columns.
    """
    rows, written = read_part(part, codec), part_schema(part)
    if names is None:
        check_rewritable(part, schema)
    if written.layout == schema.layout:
        return rows if names is None else rows.select(names)
    return converted(rows, written, schema, schema.stored.names if names is None else names)


def batches_as_current(
    part: PartFiles, schema: TableSchema, codec: PartCodec, names: Sequence[str], max_rows: int
) -> Iterator[pa.Table]:
    """Yield the named columns in batches. Raises as `read_batches` and `converted`."""
    written = part_schema(part)
    if written.layout == schema.layout:
        yield from read_batches(part, codec, names, max_rows)
    else:  # a default may depend on any column
        for rows in read_batches(part, codec, written.names, max_rows):
            yield converted(rows, written, schema, names)


def check_rewritable(part: PartFiles, schema: TableSchema) -> None:
    """Raise Aborted if the part is newer than the schema."""
    written = part_schema(part)
    if written.version > schema.version:
        raise Aborted(
            f"A part has metadata version {written.version}, but this replica is still at {schema.version}. "
            "Try again when it has executed ALTER_METADATA"
        )
