"""The znodes `column_ids/<version>`, which an ALTER creates when it renames or drops a column.

ClickHouse reads renames from the ALTER's mutation, which can be killed or cleaned up while old parts still exist.
"""

from __future__ import annotations

import json

from coordinator.api import Create, NoNode, Operation
from replica.api.errors import CannotParseText
from replica.protocol.znodes import TableZnodes
from replica.replication.keeper.session import ServerSession
from replica.schema import TableSchema


async def record_column_ids(session: ServerSession, table: TableZnodes, schema: TableSchema) -> list[Operation]:
    """Return the operations that store the ids under the schema's version."""
    parent = [] if await session.exists(table.column_ids) else [Create(table.column_ids)]
    return [*parent, Create(f"{table.column_ids}/{schema.version}", json.dumps(schema.ids).encode())]


async def read_column_ids(session: ServerSession, table: TableZnodes, version: int) -> tuple[tuple[str, str], ...]:
    """Return the ids at a metadata version. Raises CannotParseText and CoordinationError."""
    try:
        names = await session.children(table.column_ids) if version else []
    except NoNode:
        return ()
    try:
        if not (earlier := [number for number in map(int, names) if number <= version]):
            return ()
        data, _ = await session.get(f"{table.column_ids}/{max(earlier)}")
        return tuple((name, key) for name, key in json.loads(data))
    except (ValueError, TypeError) as problem:
        raise CannotParseText(f"A znode under {table.column_ids} is invalid ({problem}): correct it") from None
