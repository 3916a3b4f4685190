"""system.merge_tree_settings and system.replicated_merge_tree_settings: the defaults of table settings."""

from __future__ import annotations

from functools import partial

from replica.definition.metadata.settings import SETTINGS
from replica.server.system_tables.asked import Asked, SystemTable
from replica.server.system_tables.columns import Columns, Row

_COLUMNS = Columns.parse("""
    name String
    value String
    default String
    changed UInt8
    description String
    min Nullable(String)
    max Nullable(String)
    disallowed_values Array(String)
    readonly UInt8
    type String
    is_obsolete UInt8
    tier Enum8('Production' = 0, 'Obsolete' = 4, 'Experimental' = 8, 'Beta' = 12)
""")


async def _rows(is_replicated: bool, asked: Asked) -> list[Row]:
    configured = asked.share.configured.table_defaults(is_replicated=is_replicated)
    return [
        {
            "name": each.name,
            "value": str(each.value_of(configured[each.name]) if each.name in configured else each.default),
            "changed": int(each.name in configured),
            "default": str(each.default),
            "description": each.description,
            "readonly": int(each.readonly),
            "type": each.type,
            "tier": each.tier,
        }
        for each in SETTINGS.values()
    ]


MERGE_TREE_SETTINGS = SystemTable(_COLUMNS, partial(_rows, False))
REPLICATED_MERGE_TREE_SETTINGS = SystemTable(_COLUMNS, partial(_rows, True))
