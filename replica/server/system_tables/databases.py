"""system.databases."""

from __future__ import annotations

from replica.api.commands import CreateDatabase, CreateReplicatedDatabase
from replica.cluster.database.definition import database_engine
from replica.protocol.configured import Configured
from replica.server.system_tables.asked import Asked, SystemTable
from replica.server.system_tables.columns import NO_UUID, Columns, Row
from replica.storage.parts.file_names import escape_for_file_name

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


def reported_engine(database: CreateDatabase, configured: Configured) -> str:
    is_shared = configured.is_cloud and isinstance(database, CreateReplicatedDatabase)
    return "Shared" if is_shared else database_engine(database)


async def _rows(asked: Asked) -> list[Row]:
    return [
        {
            "name": each.database,
            "engine": reported_engine(each, asked.share.configured).replace("(", " ").split()[0],
            "data_path": f"data/{escape_for_file_name(each.database)}/",
            "metadata_path": f"metadata/{escape_for_file_name(each.database)}/",
            "uuid": each.uuid or NO_UUID,
            "engine_full": reported_engine(each, asked.share.configured),
            "comment": each.comment,
            "database": each.database,
        }
        for each in asked.databases
    ]


DATABASES = SystemTable(_COLUMNS, _rows)
