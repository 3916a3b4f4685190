"""The part of system.columns that follows from a table's definition alone."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from typing import Any

from replica.api.commands import ColumnDefinition, Definition


def column_rows(table: Definition, columns: Sequence[ColumnDefinition]) -> Iterator[dict[str, Any]]:
    for position, column in enumerate(columns, start=1):
        yield {
            "database": table.database,
            "table": table.table,
            "name": column.name,
            "type": column.type,
            "position": position,
            "default_kind": "" if column.default is None else column.default_kind,
            "default_expression": column.default or "",
            "comment": column.comment,
            "compression_codec": column.codec,
            **_precision(column.type.removeprefix("Nullable(")),
        }


def _precision(data_type: str) -> dict[str, int]:
    if found := re.match(r"U?Int(\d+)|Bool", data_type):
        return {"numeric_precision": int(found[1] or 8), "numeric_precision_radix": 2, "numeric_scale": 0}
    if found := re.match(r"Decimal\((\d+), (\d+)", data_type):
        return {"numeric_precision": int(found[1]), "numeric_precision_radix": 10, "numeric_scale": int(found[2])}
    if found := re.match(r"Date(?:Time64\((\d))?", data_type):
        return {"datetime_precision": int(found[1] or 0)}
    if found := re.match(r"FixedString\((\d+)", data_type):
        return {"character_octet_length": int(found[1])}
    return {}
