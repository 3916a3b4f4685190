"""Decide whether the point in a number such as 1.200 may separate thousands. ClickHouse always reads it as 1.2."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass

import pyarrow as pa
import pyarrow.compute as pc

from clickhouse_sim.formats.dialects import Dialect

SEPARATOR_ADVICE = "Write numbers with a decimal point and no thousands separators."
DECIMAL_MARK_OPTIONS = "Use --decimal-mark point if 1.200 is 1.2, or --decimal-mark comma if it is 1200."

_THOUSANDS_POINT = re.compile(r"-?[1-9]\d{0,2}\.\d{3}")
_WITH_DECIMAL_COMMA = re.compile(r"-?([1-9]\d{0,2}(\.\d{3})+|\d+)(,\d+)?", re.ASCII)
# 19,99 and 1.234,5 and 1.200.000. The bytes above ASCII allow for no-break spaces.
_SEPARATED_NUMBER = r"\d[\d.' \x80-\xff]*,\d+|[1-9]\d{0,2}\.\d{3}\.\d{3}"


@dataclass(slots=True)
class Points:
    """What the numbers of one column show about its points."""

    thousands: str | None = None  # the first value such as 1.200, which may mean 1200
    is_decimal: bool = False  # a value such as 1.5 or 0.125, whose point cannot separate thousands
    has_integer: bool = False
    has_final_zero: bool = False

    def add(self, number: str) -> None:
        if _THOUSANDS_POINT.fullmatch(number):
            self.thousands = self.thousands or number
            self.has_final_zero |= number.endswith("0")
        elif "." in number:
            self.is_decimal = True
        elif number[-1:].isdigit():
            self.has_integer = True

    def doubtful_value(self, *, has_comma_signs: bool) -> str | None:
        """Return a value that may be a thousand times larger, if there is one."""
        # A program that pads 1.2 to 1.200 also pads 950.
        is_uneven = self.has_final_zero and self.has_integer
        if not self.is_decimal and (has_comma_signs or is_uneven):
            return self.thousands
        return None


def has_comma_signs(rows: Sequence[bytes], dialect: Dialect) -> bool:
    """Return whether the rows may come from a locale with decimal commas.

    Its spreadsheets write semicolons, and fields such as `-19,99 EUR`.
    """
    if dialect.delimiter == b";":
        return True
    edge = '"' if dialect.delimiter == b"," else f"(^|$|[{dialect.delimiter.decode()}])"
    field = rf"{edge}[^\w,;|\t]{{0,6}}({_SEPARATED_NUMBER})[^\d,;|\t]{{0,6}}{edge}"
    return bool(pc.any(pc.match_substring_regex(pa.array(rows, pa.large_binary()), field)).as_py())


def with_decimal_point(text: str) -> str:
    """Rewrite a number such as 1.234,5 as 1234.5. Other text is unchanged."""
    return text.replace(".", "").replace(",", ".") if _WITH_DECIMAL_COMMA.fullmatch(text) else text
