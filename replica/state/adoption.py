"""Copy a part from one table to another. Metadata versions and column ids have no meaning outside their table."""

from __future__ import annotations

from replica.api.errors import IncompatibleColumns
from replica.state.stored_table import StoredTable
from replica.storage.current_rows import read_as_current
from replica.storage.expiry import part_with_ttl
from replica.storage.file_names import CLONE_PREFIX
from replica.storage.part_files import part_columns_text
from replica.storage.part_store import StoredPart, TemporaryPart


async def adopted_copy(table: StoredTable, source: StoredTable, part: StoredPart) -> TemporaryPart:
    """Link the part's files, or rewrite it if either table was ever altered; its checksum then changes.

    Raises IncompatibleColumns, NoSuchDataPart, OSError, and as `read_as_current`.
    """
    structure = table.structure
    ours, theirs, codec = structure.schema, source.structure.schema, table.environment.codec
    if not (ours.version or theirs.version or part.metadata_version):
        return await table.store.copy(source.store, part)
    if part_columns_text(ours) != part_columns_text(theirs):
        raise IncompatibleColumns(f"Tables {table.full_name} and {source.full_name} have different structure")
    with source.reading(part.name):
        files = await source.store.files(part.name)
        image = await table.environment.workers.run(
            "convert part", lambda: part_with_ttl(read_as_current(files, theirs, codec), structure, codec)
        )
    return await table.store.write_temporary(CLONE_PREFIX, image)
