"""system.macros."""

from __future__ import annotations

from replica.server.system_tables.asked import Asked, SystemTable
from replica.server.system_tables.columns import Columns, Row

_COLUMNS = Columns.parse("""
    macro String
    substitution String
""")


async def _rows(asked: Asked) -> list[Row]:
    return [{"macro": name, "substitution": value} for name, value in sorted(asked.macros.items())]


MACROS = SystemTable(_COLUMNS, _rows)
