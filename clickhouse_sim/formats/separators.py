"""Find signs that the point in a number such as 1.200 separates thousands. ClickHouse always reads it as 1.2."""

from __future__ import annotations

import re
from collections.abc import Sequence

from clickhouse_sim.formats.column_names import named_columns
from clickhouse_sim.formats.dialects import Dialect

THOUSANDS_POINT = r"-?[1-9]\d{0,2}\.\d{3}"
THOUSANDS_COMMA = r"[1-9]\d{0,2},\d{3}"
# 19,99 and 1.234,5 and 1.200.000, but not 1,200. The bytes above ASCII allow for no-break spaces.
DECIMAL_COMMA = rf"(?!{THOUSANDS_COMMA}\b)\d[\d.' \x80-\xff]*+,\d++|[1-9]\d{{0,2}}\.\d{{3}}\.\d{{3}}"
SEPARATOR_ADVICE = "Write numbers with a decimal point and no thousands separators."


def has_number(pattern: str, rows: Sequence[bytes], dialect: Dialect) -> bool:
    """Return whether a field is such a number, apart from quotes, a sign and a short unit, as in `-19,99 EUR`."""
    edge = '"' if dialect.delimiter == b"," else re.escape(dialect.delimiter.decode())
    field = rf"{edge}[^\w,;|\t]{{0,6}}(?:{pattern})[^\d,;|\t]{{0,6}}{edge}"
    return bool(re.search(field.encode(), dialect.delimiter.join([b"", *rows, b""])))


def point_warning(names: Sequence[str]) -> str:
    return (
        f"In {named_columns(names)}, a value such as 1.200 is read as 1.2, but the file may use decimal commas. "
        "If the points separate thousands, remove them."
    )
