"""Write the pattern of the rows that add nothing to the types inferred so far, for `novel_rows`."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping, Sequence
from functools import reduce

from clickhouse_sim.formats.delimited import Lines
from clickhouse_sim.formats.dialects import Dialect
from clickhouse_sim.formats.inference.text_types import InferredType

_NOTHING = r"[^\x00-\xff]"
_STRING = r'"(?:[^"\\]|\\.)*"'
_DEPTH = range(4)  # a deeper value is looked at in Python
_OBJECT = reduce(lambda inner, _: rf'\{{(?:[^{{}}"]|{_STRING}|{inner})*\}}', _DEPTH, _NOTHING)
_ARRAY = reduce(lambda inner, _: rf'\[(?:[^\[\]"]|{_STRING}|{inner})*\]', _DEPTH, _NOTHING)
_NOT_NULL = rf"{_STRING}|{_OBJECT}|{_ARRAY}|true|false|-?\d[\d.eE+-]*"


def line_pattern(lines: Lines, columns: Mapping[str, InferredType]) -> str:
    """Return the pattern for rows of CSV or TSV."""
    fields = (_field_pattern(columns.get(name or "", InferredType()), lines.dialect) for name in lines.columns)
    return f"[{lines.dialect.delimiter.decode()}]".join(fields)


def _field_pattern(column: InferredType, dialect: Dialect) -> str:
    if column.is_text and dialect.is_csv:
        delimiter = dialect.delimiter.decode()
        choices = ["", rf'[^{delimiter}"\\\s][^{delimiter}]*', '"(?:[^"]|"")*"']
    elif column.is_text:
        choices = ["", r"[^\t\\](?:[^\t\\]|\\.)*"]
    else:
        choices = column.shapes()
        if column.repeatable_text:
            choices.append(re.escape(column.repeatable_text))
        if column.has_empty:
            choices.append("")
        if choices and dialect.is_csv:
            choices.append(f'"(?:{"|".join(choices)})"')
    if column.has_null:
        choices.append(r"\\N")
    return f" *{_any(choices)}" if dialect.is_csv else _any(choices)


def object_pattern(keys: Sequence[str], columns: Mapping[str, InferredType]) -> str:
    """Return the pattern for JSON objects that have their keys in this order."""
    members = []
    for key in keys:
        spellings = {json.dumps(key), json.dumps(key, ensure_ascii=False)}
        name = _any([re.sub(r"[^\w\x80-\U0010ffff]", r"\\\g<0>", each) for each in sorted(spellings)])
        member = rf"(?:\s*{name}\s*:\s*{_value_pattern(columns[key])}\s*[,}}])"
        members.append(f"{member}?" if columns[key].has_null else member)
    return r"\{" + "".join(members)


def _value_pattern(column: InferredType) -> str:
    choices = column.shapes()
    if column.is_text:
        choices.append(_NOT_NULL)
    elif column.elements:
        element = _value_pattern(column.elements)
        choices.append(rf"\[\s*(?:{element}(?:\s*,\s*{element})*)?\s*\]")
    if column.has_null:
        choices.append("null")
    return _any(choices)


def _any(choices: Sequence[str]) -> str:
    return f"(?:{'|'.join(choices)})" if choices else _NOTHING
