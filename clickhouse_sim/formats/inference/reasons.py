"""Explain why columns that look like numbers or dates are strings: one note for each cause."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator, Mapping

from clickhouse_sim.formats.column_names import named_columns, quoted_list
from clickhouse_sim.formats.inference.text_types import JsonNumber, field_types
from clickhouse_sim.formats.separators import DECIMAL_MARK_OPTIONS, SEPARATOR_ADVICE
from replica.protocol.quoting import abbreviated

_CHOOSE = "first create the table with chsim sql."
_DATE = r"\d\d?([-/. ])(\d\d?|[A-Za-z]{3,9})\1\d\d(\d\d)?([ T].*)?"
_SEPARATED = r"\W*(\d[\d.'\s]*,\d[\d,.]*|[1-9]\d{0,2}([.'\s]\d{3})+)\W*"


def string_notes(misfits: Mapping[str, str], *, is_json: bool) -> Iterator[str]:
    """Yield the notes, given the value that forced String on each column."""
    by_cause: defaultdict[str, list[str]] = defaultdict(list)
    for name, text in misfits.items():
        by_cause[_json_cause(text) if is_json else _field_cause(text)].append(name)
    for cause, names in by_cause.items():
        values = list(dict.fromkeys(abbreviated(misfits[name], 40) for name in names))
        yield f"Chose String for {named_columns(names)}, because of {quoted_list(values)}. {cause}"


def _field_cause(text: str) -> str:
    if not field_types(text) and not re.search(r"[1-9]|^\W*0", text):
        return f"If that is a missing value, use --null {text!r}."
    if re.fullmatch(r"-?[1-9]\d{0,2}\.\d{3}", text):
        return f"The point may separate thousands. {DECIMAL_MARK_OPTIONS}"
    if re.fullmatch(r"-?[\d.]+,\d+|-?\d{1,3}(\.\d{3}){2,}", text):
        return f"If commas separate decimals, use --decimal-mark comma. Otherwise: {SEPARATOR_ADVICE}"
    if re.fullmatch(r"-?\d{1,15}\.\d\d?0", text) and field_types(text):
        return "Others have fewer decimals, as with versions 3.9 and 3.10. For numbers, use --decimal-mark point."
    return _cause(text)


def _json_cause(text: str) -> str:
    if not isinstance(text, JsonNumber) and re.fullmatch(r"-?\d+(\.\d+)?", text):
        return f"A number in quotes is a JSON string. To store numbers, remove the quotes, or {_CHOOSE}"
    return _cause(text)


def _cause(text: str) -> str:
    if re.fullmatch(_DATE, text):
        return "Dates must start with the year, because other forms can be ambiguous. Write them as YYYY-MM-DD."
    if re.fullmatch(_SEPARATED, text):
        return f"A comma or point may separate decimals or thousands. {SEPARATOR_ADVICE}"
    if re.fullmatch(r"-?(?!0\d)[\d.]{17,}", text):
        return f"A Float64 would lose digits. For a Decimal or Int128, {_CHOOSE}"
    return f"No other inferred type fits every value. To choose one, {_CHOOSE}"
