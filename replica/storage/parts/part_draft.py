"""Build the next version of a part during a mutation, rewriting only the columns that change.

A column is decoded when it is first read. In a wide part, one that is never written keeps its file and its checksums,
so the cost of a mutation depends on the columns that it touches.

ClickHouse: MutateTask.cpp, `MutateSomePartColumnsTask`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import replace

import pyarrow as pa

from replica.definition.expression.conversion import conversion_inputs, converted, unconverted
from replica.definition.expression.defaults import with_inputs
from replica.definition.metadata.table_structure import TableStructure
from replica.schema import TableSchema
from replica.storage.parts.checksums import FileChecksum
from replica.storage.parts.current_rows import absent_columns, check_rewritable, is_masked, stored_without
from replica.storage.parts.data_files import DataFiles, column_file
from replica.storage.parts.part_files import (
    BATCH_ROWS,
    PartImage,
    assembled_part,
    build_part,
    claimed_rows,
    column_checksums,
    part_checksums,
    part_schema,
    stream_name,
    unchanged_data,
)
from replica.storage.parts.part_store import StoredPart
from replica.storage.parts.row_mask import has_mask, schema_of, with_mask
from replica.storage.parts.ttl_file import TtlRange
from replica.storage.runtime.environment import PartCodec, PartFiles


class PartDraft:
    """A part that a mutation is changing. Read it with `rows`, change it with `write`, and finish it with `image`.

    `schema` is the table's, with the mask if there is one. The `absent` columns follow their defaults. The
    constructor verifies the files of `part`, except those of dropped columns, and raises as `unchanged_data` and
    `check_rewritable`.
    """

    def __init__(self, part: StoredPart, source: PartFiles, structure: TableStructure, codec: PartCodec) -> None:
        self._structure = structure
        self._written = part_schema(source)
        live = conversion_inputs(self._written, with_mask(structure.schema), with_mask(structure.schema).stored.names)
        self._data = unchanged_data(source, codec, part.header, part.checksums, tuple(live))
        check_rewritable(source, structure.schema)
        self._checksums = part_checksums(source)
        self.schema = with_mask(structure.schema) if is_masked(source, structure.schema) else structure.schema
        self.absent = absent_columns(source, structure.schema)
        self.count = claimed_rows(source)
        self._values: dict[str, pa.ChunkedArray] = {}
        self._unchanged = unconverted(self._written, self.schema)

    def rows(self, names: Iterable[str]) -> pa.Table:
        """Return the stored columns among `names`, in the table's order. Raises as `converted`."""
        names = set(names)
        wanted = [name for name in self.schema.stored.names if name in names]
        computed = [name for name in wanted if name in self.absent and name not in self._values]
        inputs = with_inputs(self.schema, computed, given=set(self.schema.stored.names) - self.absent) - self.absent
        self._load((set(wanted) - self.absent) | inputs)
        if computed:
            self._hold(converted(self._table(inputs), self.schema, self.schema, computed))
        return self._table(wanted)

    def write(self, columns: pa.Table) -> None:
        """Replace some columns, which may be absent or a new mask."""
        if has_mask(columns, self.schema):
            self.schema = with_mask(self.schema)
        self.absent -= set(columns.column_names)
        self._forget([*columns.column_names, *self.absent])  # a default may read a changed column
        self._hold(columns)

    def clear(self, names: Collection[str]) -> None:
        self.absent.update(names)
        self._forget(self.absent)

    def replace_rows(self, rows: pa.Table) -> None:
        """Replace all columns, and drop the mask unless `rows` has one."""
        self.schema = schema_of(rows, self._structure.schema)
        self.count = rows.num_rows
        self.write(rows)

    def drop_mask(self) -> None:
        self.schema = self._structure.schema

    def image(self, ttl: tuple[TtlRange, ...]) -> PartImage:
        """Return the new part. Raises as `converted`."""
        schema, data, stored = stored_without(self.schema, self.absent), self._data, self._checksums
        kept = {name: self._unchanged[name] for name in schema.names if name in self._unchanged}
        if data.is_wide and kept:
            return self._wide_image(schema, kept, ttl)
        if data.names == schema.names == tuple(kept.values()):
            return assembled_part(data, stored.payloads, stored.columns, self.count, schema, ttl)
        return build_part(self.rows(schema.names), schema, data.codec, ttl, self._structure.settings)

    def _wide_image(self, schema: TableSchema, kept: dict[str, str], ttl: tuple[TtlRange, ...]) -> PartImage:
        """The checksums of a kept file are carried over. New ones would hide a corruption."""
        source, codec = self._data, self._data.codec
        streams = {each.name: each for each in self._checksums.columns}
        contents, payloads, links = [], [], []
        columns: list[FileChecksum] = []
        for position, column in enumerate(schema.columns):
            file = column_file(position, codec)
            if column.name in kept:
                old = source.position_of(kept[column.name])
                content = source.contents[old]
                payloads.append(replace(self._checksums.payloads[old], name=file))
                columns.append(replace(streams[stream_name(kept[column.name])], name=stream_name(column.name)))
                links.append((file, column_file(old, codec)))
            else:
                rows = self.rows([column.name])
                columns += column_checksums(rows, TableSchema((column,)))
                (content,) = DataFiles.of_rows(rows, codec, is_wide=True).contents
                payloads.append(FileChecksum.of(file, [content]))
            contents.append(content)
        data = DataFiles(codec, schema.names, tuple(contents), is_wide=True)
        return replace(assembled_part(data, payloads, columns, self.count, schema, ttl), kept=tuple(links))

    def _load(self, names: Collection[str]) -> None:
        """Decode the stored columns among `names` that have been neither read nor written."""
        missing = [name for name in self.schema.stored.names if name in names and name not in self._values]
        if missing:
            read = conversion_inputs(self._written, self.schema, missing)
            empty = pa.schema(map(self._written.arrow_schema.field, read)).empty_table()
            rows = pa.concat_tables(list(self._data.batches(read, BATCH_ROWS)) or [empty])
            self._hold(converted(rows, self._written, self.schema, missing))

    def _hold(self, columns: pa.Table) -> None:
        self._values.update(zip(columns.column_names, columns.columns, strict=True))

    def _forget(self, names: Iterable[str]) -> None:
        for name in names:
            self._values.pop(name, None)
            self._unchanged.pop(name, None)

    def _table(self, names: Collection[str]) -> pa.Table:
        fields = [field for field in self.schema.stored.arrow_schema if field.name in names]
        if not fields:
            return pa.table({"": pa.nulls(self.count)}).select([])  # keeps its length
        return pa.table([self._values[field.name] for field in fields], schema=pa.schema(fields))
