"""Copy a part from one table to another. Metadata versions and column ids have no meaning outside their table."""

from __future__ import annotations

from replica.api.errors import IncompatibleColumns
from replica.replication.state.stored_table import StoredTable
from replica.storage.parts.current_rows import absent_columns, read_with_mask
from replica.storage.parts.expiry import part_with_ttl
from replica.storage.parts.file_names import CLONE_PREFIX
from replica.storage.parts.part_files import PartImage
from replica.storage.parts.part_store import StoredPart, TemporaryPart
from replica.storage.parts.row_mask import schema_of


def check_same_columns(table: StoredTable, source: StoredTable) -> None:
    """Raises IncompatibleColumns unless the stored columns have the same names and types, in any order."""
    ours, theirs = ({c.name: c.type for c in each.structure.schema.stored.columns} for each in (table, source))
    if ours != theirs:
        raise IncompatibleColumns(f"Tables {table.full_name} and {source.full_name} have different structure")


async def adopted_copy(table: StoredTable, source: StoredTable, part: StoredPart) -> TemporaryPart:
    """Link the part's files, or rewrite it if either table was ever altered or the order of columns differs.

    A rewrite changes the checksum. Raises IncompatibleColumns, NoSuchDataPart, OSError, and as `read_with_mask`.
    """
    structure = table.structure
    ours, theirs, codec = structure.schema, source.structure.schema, table.environment.codec
    if ours.stored.names == theirs.stored.names and not (ours.version or theirs.version or part.metadata_version):
        return await table.store.copy(source.store, part)
    check_same_columns(table, source)

    def rewritten() -> PartImage:
        rows = read_with_mask(files, theirs, codec)
        rows = rows.select(schema_of(rows, ours).stored.names)
        return part_with_ttl(rows, structure, codec, absent=absent_columns(files, theirs)).with_uuid(part.uuid)

    with source.reading(part.name):
        files = await source.store.files(part.name)
        image = await table.environment.workers.run("convert part", rewritten)
    return await table.store.write_temporary(CLONE_PREFIX, image)
