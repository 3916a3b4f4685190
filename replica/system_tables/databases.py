"""system.databases."""

from __future__ import annotations

from replica.database.definition import database_engine
from replica.storage.file_names import escape_for_file_name
from replica.system_tables.asked import Asked, SystemTable
from replica.system_tables.columns import NO_UUID, Columns, Row

_COLUMNS = Columns.parse("""
    name String
    engine String
    data_path String
    metadata_path String
    uuid UUID
    engine_full String
    comment String
    is_external UInt8
    database String
""")


async def _rows(asked: Asked) -> list[Row]:
    return [
        {
            "name": each.database,
            "engine": database_engine(each).partition("(")[0],
            "data_path": f"data/{escape_for_file_name(each.database)}/",
            "metadata_path": f"metadata/{escape_for_file_name(each.database)}/",
            "uuid": each.uuid or NO_UUID,
            "engine_full": database_engine(each),
            "comment": each.comment,
            "database": each.database,
        }
        for each in asked.databases
    ]


DATABASES = SystemTable(_COLUMNS, _rows)
